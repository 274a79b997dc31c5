package main

import (
	"math"
	"sync/atomic"
	"time"
)

// A histogram counts latencies from any goroutine, in a fixed amount of memory. Its buckets are 1 % wide, and reach from 1 µs to
// several minutes.
type histogram [2000]atomic.Int64

const bucketsPerE = 100

func (h *histogram) add(latency time.Duration) {
	bucket := int(bucketsPerE * math.Log(max(1, latency.Seconds()*1e6)))
	h[min(bucket, len(h)-1)].Add(1)
}

func (h *histogram) count() (total int) {
	for bucket := range h {
		total += int(h[bucket].Load())
	}
	return total
}

// quantile is 0 if nothing was counted.
func (h *histogram) quantile(share float64) time.Duration {
	below := int64(share * float64(h.count()))
	for bucket := range h {
		if below -= h[bucket].Load(); below < 0 {
			return time.Duration(math.Exp((float64(bucket)+0.5)/bucketsPerE)) * time.Microsecond
		}
	}
	return 0
}
