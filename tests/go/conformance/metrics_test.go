package conformance

import (
	"bufio"
	"fmt"
	"net/http"
	"path/filepath"
	"regexp"
	"sort"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"

	. "quorate/tests/harness"
)

// series reads /metrics into the sorted names of its series with their labels, what identifies the server left out.
func series(t *testing.T, s *Side) []string {
	identity := regexp.MustCompile(`(server_id|Local|Remote|To|From)="[0-9a-f]+"`)
	var names []string
	for name := range samples(t, s) {
		names = append(names, identity.ReplaceAllString(name, `$1="*"`))
	}
	sort.Strings(names)
	return names
}

// Series that one of the two alone has, each for a reason that docs/compatibility.md gives.
var ownSeries = regexp.MustCompile(`^(go_|quorate_|etcd_server_go_version|etcd_server_feature_enabled.name="NonBlockingDefrag|etcd_server_request_duration_seconds.*type="Cluster|etcd_server_apply_duration_seconds)`)

// Every series of the one is a series of the other, with the same labels and the same buckets.
func TestMetricsSeries(t *testing.T) {
	t.Parallel()
	pair := NewPair(t, "--metrics=extensive")
	pair.AwaitVersions(t)
	pair.Both(t, func(t *testing.T, s *Side) {
		Do(s, s.KV.Put, put("a", "1"))
		Do(s, s.KV.Range, all())
		Do(s, s.KV.Range, get("a"))
		Do(s, s.KV.DeleteRange, &pb.DeleteRangeRequest{Key: bytesOf("a")})
		Do(s, s.Lease.LeaseGrant, &pb.LeaseGrantRequest{ID: 1, TTL: 100})
		Do(s, s.Maintenance.Defragment, &pb.DefragmentRequest{})
		for _, path := range []string{"/livez", "/readyz", "/health"} {
			page(t, s, "GET", path, "")
		}
		for _, name := range series(t, s) {
			if !ownSeries.MatchString(name) && !olderMetrics.MatchString(name) {
				s.Note(name, "present")
			}
		}
	})
}

// etcd's dashboard and alert rules (contrib/mixin of etcd) read these; each must have a series at every member.
var watched = []string{
	"etcd_disk_backend_commit_duration_seconds_bucket", "etcd_disk_wal_fsync_duration_seconds_bucket",
	"etcd_mvcc_db_total_size_in_bytes", "etcd_mvcc_db_total_size_in_use_in_bytes",
	"etcd_network_client_grpc_received_bytes_total", "etcd_network_client_grpc_sent_bytes_total",
	"etcd_network_peer_received_bytes_total", "etcd_network_peer_round_trip_time_seconds_bucket",
	"etcd_network_peer_sent_bytes_total", "etcd_network_peer_sent_failures_total",
	"etcd_server_has_leader", "etcd_server_leader_changes_seen_total", "etcd_server_proposals_failed_total",
	"etcd_server_proposals_pending", "etcd_server_quota_backend_bytes",
	"grpc_server_handled_total", "grpc_server_handling_seconds_bucket", "grpc_server_started_total",
	"process_resident_memory_bytes",
}

func TestDashboardFindsItsSeries(t *testing.T) {
	t.Parallel()
	cluster := StartCluster(t, Programs(t).Server, 3, "--metrics=extensive")
	for _, member := range cluster.Members {
		Eventually(t, ReadyLimit, "all series at "+member.Name, func() error {
			found := samples(t, NewSide(member))
			for _, name := range watched {
				has := false
				for line := range found {
					has = has || line == name || strings.HasPrefix(line, name+"{")
				}
				if !has {
					return Wanted("%s", name)
				}
			}
			// Both other members have answered a probe.
			measured := 0
			for line, value := range found {
				if strings.HasPrefix(line, "etcd_network_peer_round_trip_time_seconds_count{") && value != "0" {
					measured++
				}
			}
			if measured != 2 {
				return Wanted("2 measured ways, found %d", measured)
			}
			return nil
		})
	}
}

// The further addresses serve metrics and health, and nothing else.
func TestMetricsURLs(t *testing.T) {
	t.Parallel()
	for _, binary := range []string{Programs(t).Peer, Programs(t).Server} {
		url := "http://" + Address(t)
		server := NewServer(t, binary, "m0", "--listen-metrics-urls="+url)
		server.Start("", "new")
		server.AwaitReady()
		for path, expected := range map[string]int{
			"/metrics": 200, "/health": 200, "/livez": 200, "/readyz?verbose": 200, "/readyz/non_learner": 200,
			"/version": 404, "/debug/vars": 404, "/v3/kv/range": 404,
		} {
			reply, err := http.Get(url + path)
			Must(t, err)
			reply.Body.Close()
			if reply.StatusCode != expected {
				t.Errorf("%s: %s gives %d, not %d", binary, path, reply.StatusCode, expected)
			}
		}
	}
}

// Each kind of command counts under etcd's name, with how often it went well and not. Reads, and log-ins, are commands of
// etcd's log and not of ours; a lease's renewal the other way round.
func TestAppliedCommandsByName(t *testing.T) {
	t.Parallel()
	pair := NewPair(t, "--bcrypt-cost=4")
	pair.AwaitVersions(t)
	counted := regexp.MustCompile(`^etcd_server_apply_duration_seconds_count\{op="((?:Put|DeleteRange|Txn|Compaction|Lease(?:Grant|Revoke)|Alarm|Auth(?:Enable|Disable|User|Role)\w*))",`)
	reads := regexp.MustCompile(`op="Auth(User|Role)(Get|List)"`)
	pair.Both(t, func(t *testing.T, s *Side) {
		for range 2 {
			Do(s, s.KV.Put, put("a", "1"))
			Do(s, s.KV.DeleteRange, &pb.DeleteRangeRequest{Key: bytesOf("a")})
			Do(s, s.KV.Txn, succeed(opPut("a", "1")))
			Do(s, s.Lease.LeaseGrant, &pb.LeaseGrantRequest{ID: 1, TTL: 100})
			Do(s, s.Auth.UserAdd, &pb.AuthUserAddRequest{Name: "root", Password: "p"})
			Do(s, s.Auth.RoleAdd, &pb.AuthRoleAddRequest{Name: "root"})
			Do(s, s.Auth.RoleAdd, &pb.AuthRoleAddRequest{Name: "r"})
			Do(s, s.Auth.RoleGrantPermission, &pb.AuthRoleGrantPermissionRequest{Name: "r", Perm: permission(authpb.READ, "a", "")})
			Do(s, s.Auth.UserGrantRole, &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"})
			Do(s, s.Auth.UserGrantRole, &pb.AuthUserGrantRoleRequest{User: "nobody", Role: "r"})
			Do(s, s.Auth.UserChangePassword, &pb.AuthUserChangePasswordRequest{Name: "root", Password: "q"})
		}
		Do(s, s.KV.Compact, &pb.CompactionRequest{Revision: 3})
		Do(s, s.Lease.LeaseRevoke, &pb.LeaseRevokeRequest{ID: 1})
		Must(t, alarm(t, s, pb.AlarmRequest_ACTIVATE, pb.AlarmType_NOSPACE))
		Must(t, alarm(t, s, pb.AlarmRequest_DEACTIVATE, pb.AlarmType_NOSPACE))
		Do(s, s.Auth.AuthEnable, &pb.AuthEnableRequest{})
		token, err := s.Auth.Authenticate(t.Context(), &pb.AuthenticateRequest{Name: "root", Password: "q"})
		Must(t, err)
		ctx := metadata.AppendToOutgoingContext(t.Context(), rpctypes.TokenFieldNameGRPC, token.Token)
		_, err = s.Auth.AuthDisable(ctx, &pb.AuthDisableRequest{})
		Must(t, err)
		for range 2 {
			Do(s, s.Auth.RoleRevokePermission, &pb.AuthRoleRevokePermissionRequest{Role: "r", Key: bytesOf("a")})
			Do(s, s.Auth.UserRevokeRole, &pb.AuthUserRevokeRoleRequest{Name: "root", Role: "root"})
			Do(s, s.Auth.RoleDelete, &pb.AuthRoleDeleteRequest{Role: "r"})
			Do(s, s.Auth.UserDelete, &pb.AuthUserDeleteRequest{Name: "root"})
		}
		var names []string
		for name, value := range samples(t, s) {
			if counted.MatchString(name) && !reads.MatchString(name) {
				names = append(names, name+" "+value)
			}
		}
		sort.Strings(names)
		for _, name := range names {
			s.Note("counted", name)
		}
	})
}

// The metrics that only those releases have.
var olderMetrics = regexp.MustCompile(`^etcd_(http_|debugging_mvcc_(db_total_size_in_bytes|(put|delete|txn|range)_total))`)

func TestMetrics(t *testing.T) {
	t.Parallel()
	pair := NewPair(t)
	pair.AwaitVersions(t)
	// Families that describe the Go runtime, the process or bbolt's and rafthttp's own inside.
	foreign := regexp.MustCompile(`^(go_|process_|promhttp_|os_|etcd_debugging_disk_backend_|etcd_debugging_store_|etcd_disk_backend_|grpc_)`)
	pair.Each(t, []Script{
		{"counts", func(t *testing.T, s *Side) {
			Do(s, s.KV.Put, put("a", "1"))
			Do(s, s.KV.Put, put("b", "1"))
			Do(s, s.KV.Range, all())
			Do(s, s.KV.DeleteRange, &pb.DeleteRangeRequest{Key: bytesOf("a")})
			Do(s, s.KV.Txn, succeed(opPut("c", "1"), opRange(get("c"))))
			Do(s, s.KV.Range, get(""))
			Do(s, s.Lease.LeaseGrant, &pb.LeaseGrantRequest{ID: 1, TTL: 100})
			Do(s, s.Lease.LeaseRevoke, &pb.LeaseRevokeRequest{ID: 1})
			Do(s, s.Lease.LeaseRevoke, &pb.LeaseRevokeRequest{ID: 1})
			Do(s, s.Maintenance.Alarm, &pb.AlarmRequest{})
			Do(s, s.Auth.RoleAdd, &pb.AuthRoleAddRequest{Name: "r"})
			Do(s, s.Auth.RoleList, &pb.AuthRoleListRequest{})
			Do(s, s.Auth.RoleDelete, &pb.AuthRoleDeleteRequest{Role: "r"})
			s.Server.AwaitTimeMark()
			got := samples(t, s)
			for _, name := range []string{
				"etcd_mvcc_put_total", "etcd_mvcc_delete_total", "etcd_mvcc_range_total", "etcd_mvcc_txn_total", "etcd_debugging_mvcc_keys_total",
				"etcd_debugging_mvcc_current_revision", "etcd_debugging_mvcc_compact_revision", "etcd_debugging_lease_granted_total",
				"etcd_debugging_lease_revoked_total", "etcd_server_has_leader", "etcd_server_is_leader", "etcd_server_is_learner",
				"etcd_server_leader_changes_seen_total", "etcd_server_proposals_failed_total", "etcd_server_proposals_pending",
				`etcd_server_version{server_version="3.7.5"}`, `etcd_cluster_version{cluster_version="3.7"}`,
				`grpc_server_handled_total{grpc_code="OK",grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"}`,
				`grpc_server_handled_total{grpc_code="OK",grpc_method="Range",grpc_service="etcdserverpb.KV",grpc_type="unary"}`,
				`grpc_server_handled_total{grpc_code="InvalidArgument",grpc_method="Range",grpc_service="etcdserverpb.KV",grpc_type="unary"}`,
				`grpc_server_started_total{grpc_method="Txn",grpc_service="etcdserverpb.KV",grpc_type="unary"}`,
				`grpc_server_msg_received_total{grpc_method="Txn",grpc_service="etcdserverpb.KV",grpc_type="unary"}`,
				`grpc_server_msg_sent_total{grpc_method="Txn",grpc_service="etcdserverpb.KV",grpc_type="unary"}`,
				`grpc_server_msg_sent_total{grpc_method="LeaseRevoke",grpc_service="etcdserverpb.Lease",grpc_type="unary"}`,
				`etcd_server_request_duration_seconds_count{success="true",type="Alarm"}`,
				`etcd_server_request_duration_seconds_count{success="true",type="AuthRoleAdd"}`,
				`etcd_server_request_duration_seconds_count{success="true",type="AuthRoleList"}`,
				`etcd_server_request_duration_seconds_count{success="true",type="AuthRoleDelete"}`,
				"etcd_server_quota_backend_bytes", "etcd_debugging_mvcc_watcher_total", "etcd_debugging_mvcc_watch_stream_total", "etcd_debugging_mvcc_slow_watcher_total",
			} {
				s.Note(name, got[name])
			}
		}},
		{"compressed for who takes it", func(t *testing.T, s *Side) {
			for _, accepted := range []string{"gzip", "deflate, gzip;q=0.5", "gzip;q=0", "deflate", "identity"} {
				code, header, text := ask(t, s, "GET", "/metrics", "", "Accept-Encoding="+accepted)
				s.Note(accepted, fmt.Sprint(code, header.Get("Content-Type"), header.Get("Content-Encoding"), strings.HasPrefix(text, "\x1f\x8b")))
			}
		}},
		{"every family of etcd's, by its type", func(t *testing.T, s *Side) {
			_, _, text := ask(t, s, "GET", "/metrics", "")
			var types []string
			for scanner := bufio.NewScanner(strings.NewReader(text)); scanner.Scan(); {
				if line, found := strings.CutPrefix(scanner.Text(), "# TYPE "); found && !foreign.MatchString(line) && !olderMetrics.MatchString(line) && strings.HasPrefix(line, "etcd_") {
					types = append(types, line)
				}
			}
			sort.Strings(types)
			for _, line := range types {
				s.Note(line, "present")
			}
		}},
	})
}

// etcd_server_is_learner tells dashboards what a member is: when it joined by a snapshot, was started again, was promoted,
// and was started again after that.
func TestTheLearnersMetric(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	for _, binary := range []string{programs.Peer, programs.Server} {
		t.Run(filepath.Base(binary), func(t *testing.T) {
			t.Parallel()
			first := Single(t, binary, "--snapshot-count=5", "--snapshot-catchup-entries=1")
			s := NewSide(first)
			for number := range 20 {
				Must(t, only(s.KV.Put(t.Context(), put("k", fmt.Sprint(number)))))
			}
			second := NewServer(t, binary, "second")
			added, err := s.Cluster.MemberAdd(t.Context(), &pb.MemberAddRequest{PeerURLs: []string{second.PeerURL}, IsLearner: true})
			Must(t, err)
			shows := func(when string, learns string) {
				Eventually(t, ReadyLimit, when, func() error {
					text := read(second, "/metrics")
					if !strings.Contains(text, "\netcd_server_is_learner "+learns+"\n") || !strings.Contains(text, "\netcd_debugging_mvcc_current_revision 21\n") {
						return Wanted("is_learner %s at revision 21", learns)
					}
					return nil
				})
			}
			again := func() {
				second.CloseConn()
				second.Kill()
				second.Start("m0="+first.PeerURL+",second="+second.PeerURL, "existing")
			}
			again()
			shows("a learner that joined", "1")
			again()
			shows("a learner that was started again", "1")
			Eventually(t, ReadyLimit, "the promotion", func() error {
				return only(s.Cluster.MemberPromote(t.Context(), &pb.MemberPromoteRequest{ID: added.Member.ID}))
			})
			shows("a voter", "0")
			again()
			shows("a voter that was started again", "0")
		})
	}
}
