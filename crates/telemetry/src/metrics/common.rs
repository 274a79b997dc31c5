//! The metrics and labels that members and the gRPC proxy both show.

use super::exposition::{Exposition, label};
use crate::{logging, process};
use quorate_net::memory::{MemoryPool, Resource};
use quorate_proto::method::Method;

/// The labels of a method in the `grpc_server_*` families.
pub fn method_labels(method: Method) -> String {
    let (name, service, kind) = (method.name(), method.service(), method.kind().name());
    [label("grpc_method", name), label("grpc_service", service), label("grpc_type", kind)].join(",")
}

/// The memory that clients make a member or proxy hold.
pub fn client_memory(out: &mut Exposition, memory_pool: &MemoryPool) {
    let kinds = [
        ("calls", memory_pool.taken(Resource::Calls)),
        ("requests", memory_pool.taken(Resource::Requests)),
        ("watchers", memory_pool.taken(Resource::Watchers) + memory_pool.taken(Resource::Waiters)),
        ("answers", memory_pool.taken(Resource::Responses) + memory_pool.taken(Resource::Buffers)),
    ];
    out.gauge("quorate_client_memory_bytes", "Memory that is held for clients and counts against a limit.")
        .show_each(kinds.map(|(name, bytes)| (label("kind", name), bytes as u64)));
}

/// Writes the metrics of the process. `tasks` is the number of tasks on the client threads.
pub fn process_metrics(out: &mut Exposition, tasks: usize) {
    let stats = process::stats();
    out.counter("process_cpu_seconds_total", "Total user and system CPU time spent in seconds.")
        .show(stats.cpu_seconds);
    out.gauge("process_start_time_seconds", "Start time of the process since unix epoch in seconds.")
        .show(stats.start_time_seconds);
    out.gauge("process_open_fds", "Number of open file descriptors.").show(stats.open_files);
    out.gauge("process_max_fds", "Maximum number of open file descriptors.").show(stats.open_files_max);
    out.gauge("process_virtual_memory_max_bytes", "Maximum amount of virtual memory available in bytes.")
        .show(stats.virtual_bytes_max);
    out.gauge("process_resident_memory_bytes", "Resident memory size in bytes.").show(stats.resident_bytes);
    out.gauge("process_virtual_memory_bytes", "Virtual memory size in bytes.").show(stats.virtual_bytes);
    out.gauge("go_threads", "Number of OS threads created. Here: threads that run.").show(stats.threads);
    out.gauge("go_goroutines", "Number of goroutines that currently exist. Here: tasks of the threads for clients.")
        .show(tasks as u64);
    out.gauge("go_memstats_alloc_bytes", "Number of bytes allocated and still in use. Here: resident memory.")
        .show(stats.resident_bytes);
    out.gauge("go_memstats_heap_inuse_bytes", "Number of heap bytes that are in use. Here: resident memory.")
        .show(stats.resident_bytes);
    out.gauge("go_memstats_sys_bytes", "Number of bytes obtained from system. Here: resident memory.")
        .show(stats.resident_bytes);
    out.gauge("os_fd_used", "The number of used file descriptors.").show(stats.open_files);
    out.gauge("os_fd_limit", "The file descriptor limit.").show(stats.open_files_max);
    out.counter("process_network_receive_bytes_total", "Number of bytes received by the process over the network.")
        .show(stats.network_received_bytes);
    out.counter("process_network_transmit_bytes_total", "Number of bytes sent by the process over the network.")
        .show(stats.network_sent_bytes);
    out.gauge("go_info", "Information about the Go environment. This server is not a Go program.")
        .show_each([(label("version", "none"), 1u64)]);
    out.counter("quorate_log_lines_total", "Lines of the log by level. An error or a fatal line is worth a look.")
        .show_each(logging::line_counts().map(|(level, lines)| (label("level", level), lines)));
}
