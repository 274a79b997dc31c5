//! Helpers for admission control: a request's priority, the size of its headers, and the reply to it under overload.

use crate::grpc::body::{ReplyBody, refused};
use crate::grpc::head::{content_type, full_path, is_grpc};
use crate::grpc::partial_request::MEMORY_EXHAUSTED;
use crate::memory::Priority;
use crate::reply::refusal;
use http::{Request, Response, StatusCode};
use quorate_proto::method::Method;

/// Returns the priority of a request, based on its path.
pub(super) fn priority<B>(request: &Request<B>) -> Priority {
    if Method::find(full_path(request)).is_some_and(Method::is_vital) { Priority::Vital } else { Priority::Ordinary }
}

/// Returns the size of a request's headers, with HTTP/2's overhead of 32 bytes for each field.
pub(super) fn head_bytes<B>(request: &Request<B>) -> usize {
    let fields = request.headers().iter().map(|(name, value)| name.as_str().len() + value.len() + 32);
    let authority = request.uri().authority().map_or(0, |authority| authority.as_str().len());
    authority + full_path(request).len() + fields.sum::<usize>()
}

/// Returns the response that refuses a request because too many are in progress.
pub(super) fn too_many<B>(request: &Request<B>) -> Response<ReplyBody> {
    if is_grpc(content_type(request)) {
        return refused(&MEMORY_EXHAUSTED);
    }
    refusal(StatusCode::TOO_MANY_REQUESTS, "too many requests\n")
}
