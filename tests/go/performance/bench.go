package main

// These functions run `quorate bench` against the members of a run.

import (
	"encoding/json"
	"strings"
	"time"

	"quorate/tests/harness"
)

type benchResult struct {
	Succeeded, Failed int
	PerSecond         float64               `json:"per_second"`
	Latency           struct{ P99 float64 } `json:"latency_ms"`
}

// benchLine takes the work as words with blanks between them.
func benchLine(members []*harness.Server, length time.Duration, work string, more ...string) []string {
	line := append([]string{tools, "bench", "--write-out=json"}, strings.Fields(work)...)
	return append(append(line, "--endpoints="+strings.Join(clientURLs(members), ","), "--duration="+length.String()), more...)
}

// bench starts the work. The returned function waits for its result, and fails the run if a call failed.
func (r *run) bench(members []*harness.Server, length time.Duration, work string, more ...string) func() benchResult {
	_, output := r.launch(benchLine(members, length, work, more...)...)
	return func() (result benchResult) {
		r.must(json.Unmarshal(output(), &result))
		if result.Failed > 0 {
			r.Fatalf("%s: %d calls failed", work, result.Failed)
		}
		return result
	}
}

// throughput adds the rate and the cost of a work that runs as fast as possible.
func (r *run) throughput(row string, members []*harness.Server, work string, more ...string) {
	var result benchResult
	used := r.during(members, func() { result = r.bench(members, seconds(2), work, more...)() })
	r.add(row+": calls/s", result.PerSecond, perSecond)
	r.add(row+": CPU per call", used.microsPer(result.Succeeded), micros)
}
