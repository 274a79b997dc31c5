package v2

import (
	"encoding/json"
	"maps"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"quorate/tests/harness"
)

type leaderPage struct {
	Leader    string `json:"leader"`
	Followers map[string]struct {
		Latency struct {
			Current           float64 `json:"current"`
			Average           float64 `json:"average"`
			StandardDeviation float64 `json:"standardDeviation"`
			Minimum           float64 `json:"minimum"`
			Maximum           float64 `json:"maximum"`
		} `json:"latency"`
		Counts struct {
			Fail    uint64 `json:"fail"`
			Success uint64 `json:"success"`
		} `json:"counts"`
	} `json:"followers"`
}

// TestLeaderStatistics reads what the leader says of its followers; nobody else says it.
func TestLeaderStatistics(t *testing.T) {
	t.Parallel()
	for _, binary := range []string{oldEtcd(t), harness.Programs(t).Server} {
		var flags []string
		if binary == oldEtcd(t) {
			flags = []string{"--enable-v2=true"}
		}
		cluster := harness.StartCluster(t, binary, 3, flags...)
		var leaders, others int
		harness.Eventually(t, harness.ReadyLimit, "figures of both followers", func() error {
			leaders, others = 0, 0
			for _, member := range cluster.Members {
				answer := ask(member, request{method: "GET", path: "/v2/stats/leader"})
				if strings.HasPrefix(answer, "403\n") && strings.Contains(answer, "not current leader") {
					others++
					continue
				}
				response, err := http.Get(member.ClientURL + "/v2/stats/leader")
				if err != nil {
					return err
				}
				var page leaderPage
				decoder := json.NewDecoder(response.Body)
				decoder.DisallowUnknownFields()
				err = decoder.Decode(&page)
				response.Body.Close()
				if err != nil {
					return err
				}
				ids := ids(t, member)
				if len(page.Followers) != 2 || page.Leader != ids[member.PeerURL] {
					return harness.Wanted("two followers of %s, got %+v", ids[member.PeerURL], page)
				}
				for id, follower := range page.Followers {
					latency := follower.Latency
					if follower.Counts.Success == 0 || latency.Minimum > latency.Average || latency.Average > latency.Maximum ||
						latency.Current > latency.Maximum || latency.Minimum <= 0 {
						return harness.Wanted("figures of %s that fit, got %+v", id, follower)
					}
				}
				leaders++
			}
			if leaders != 1 || others != 2 {
				return harness.Wanted("one leader, got %d beside %d", leaders, others)
			}
			return nil
		})
	}
}

var storeSeries = regexp.MustCompile(`(?m)^(etcd_debugging_store_\S+) (\d+)$`)

// TestMetricsOfTheTree sends one list of requests to both servers: what they do is counted alike.
func TestMetricsOfTheTree(t *testing.T) {
	t.Parallel()
	requests := []request{
		{method: "PUT", path: "/v2/keys/a", form: "value=1"},
		{method: "PUT", path: "/v2/keys/a", form: "value=2&prevExist=true"},
		{method: "PUT", path: "/v2/keys/none", form: "value=2&prevExist=true"},
		{method: "PUT", path: "/v2/keys/b", form: "value=1&prevExist=false"},
		{method: "PUT", path: "/v2/keys/b", form: "value=1&prevExist=false"},
		{method: "POST", path: "/v2/keys/queue", form: "value=1"},
		{method: "GET", path: "/v2/keys/?recursive=true"},
		{method: "GET", path: "/v2/keys/none?recursive=true"},
		{method: "GET", path: "/v2/keys/?recursive=true&quorum=true"},
		{method: "PUT", path: "/v2/keys/a?prevValue=2", form: "value=3"},
		{method: "PUT", path: "/v2/keys/a?prevValue=2", form: "value=4"},
		{method: "DELETE", path: "/v2/keys/a?prevValue=2"},
		{method: "DELETE", path: "/v2/keys/a?prevValue=3"},
		{method: "DELETE", path: "/v2/keys/b"},
		{method: "DELETE", path: "/v2/keys/b"},
		{method: "GET", path: "/v2/keys/a?wait=true&waitIndex=1"},
	}
	counted := func(server *harness.Server) map[string]int {
		page := ask(server, request{method: "GET", path: "/metrics"})
		counts := map[string]int{}
		for _, series := range storeSeries.FindAllStringSubmatch(page, -1) {
			count, err := strconv.Atoi(series[2])
			harness.Must(t, err)
			counts[series[1]] = count
		}
		return counts
	}
	var grown []map[string]int
	for _, server := range []*harness.Server{
		harness.Single(t, oldEtcd(t), "--enable-v2=true"), harness.Single(t, harness.Programs(t).Server),
	} {
		awaitIndex(t, server)
		before := counted(server)
		for _, r := range requests {
			ask(server, r)
		}
		growth := map[string]int{}
		for series, count := range counted(server) {
			// etcd reads single nodes for itself, at any time.
			if count != before[series] && series != `etcd_debugging_store_reads_total{action="get"}` {
				growth[series] = count - before[series]
			}
		}
		grown = append(grown, growth)
	}
	if len(grown[0]) < 8 || !maps.Equal(grown[0], grown[1]) {
		t.Errorf("etcd counts %v\nours counts %v", grown[0], grown[1])
	}
}
