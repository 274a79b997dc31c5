// Command performance measures Quorate beside etcd and prints the tables of docs/performance.md. It judges nothing.
//
// QUORATE_BIN, PEER_BIN, PEER_UTL, OLD_ETCD and LAST_RELEASE name the programs. Members listen on loopback, and their data lies below TMPDIR.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"path/filepath"
	"runtime/debug"
	"slices"
	"syscall"
	"time"

	"quorate/tests/harness"
)

var (
	scale       = flag.Float64("scale", 1, "factor for all sizes and durations; 0.01 makes a smoke run")
	gigabytes   = flag.Float64("gigabytes", 30, "size of the store in the part pods")
	fillTime    = flag.Duration("fill", 10*time.Minute, "how long the part rolling may add pods to the store of each program")
	quorateLoad = flag.Float64("quorate-load", 0, "Quorate's largest load in writes/s, for the part rolling without the part largest")
	etcdLoad    = flag.Float64("etcd-load", 0, "etcd's largest load in writes/s, for the part rolling without the part largest")
	budget      = flag.Duration("budget", 90*time.Minute, "time for the whole run; a part that exceeds its share prints the rows that it has")
)

type part struct {
	name    string
	measure func(context.Context)
	// The usual time on two cores decides the part's share of the budget.
	minutes float64
}

func allParts() []part {
	return []part{
		{"costs", costs, 4},
		{"kubernetes", kubernetes, 2.5},
		{"largest", largestLoad, 4},
		{"calls", calls, 1.5},
		{"others", others, 2.5},
		{"replicas", readReplicas, 2},
		// These come last, because the machine is unsteady for minutes after it has freed their files and memory.
		{"rolling", rolling, 13 + fillTime.Minutes() + min(7, fillTime.Minutes())},
		{"keys", keys, 2},
		{"many-keys", manyKeys, 2},
		{"pods", largeStore, 0.5 + *gigabytes/2},
	}
}

// These are the measured programs, and Quorate under the name that offers its tools.
var (
	quorate, etcd, oldEtcd subject
	tools                  string
)

func main() {
	log.SetFlags(0)
	flag.Parse()
	// The part costs runs only if it is named, because it needs root and valgrind.
	chosen := slices.DeleteFunc(allParts(), func(p part) bool {
		return !slices.Contains(flag.Args(), p.name) && (flag.NArg() > 0 || p.name == "costs")
	})
	if len(chosen) < flag.NArg() || os.Getenv("QUORATE_BIN") == "" {
		log.Fatal("usage: QUORATE_BIN=FILE PEER_BIN=FILE performance [FLAG...] " +
			"[costs] [kubernetes] [largest] [calls] [others] [replicas] [rolling] [keys] [pods]")
	}

	// The load shares the processors with the members, so it trades memory for fewer collections.
	debug.SetGCPercent(400)
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	whole := &run{ctx: ctx}
	whole.do(func(r *run) {
		r.must(os.Setenv("TMPDIR", r.TempDir()))
		findPrograms(r)
		printMachine(r)
		measureParts(ctx, chosen)
	})
	if anyFailed {
		os.Exit(1)
	}
}

func measureParts(ctx context.Context, chosen []part) {
	end := time.Now().Add(*budget)
	minutes := func(parts []part) (sum float64) {
		for _, p := range parts {
			sum += p.minutes
		}
		return sum
	}

	for i, p := range chosen {
		// A part may overrun its share, but must leave the later ones two thirds of theirs.
		reserved := minutes(chosen[i+1:]) / minutes(chosen) * 2 / 3
		deadline := end.Add(-time.Duration(reserved * float64(*budget)))
		began := time.Now()
		limited, cancel := context.WithDeadline(ctx, deadline)
		p.measure(limited)
		cancel()
		log.Printf("part %s took %.0f s", p.name, time.Since(began).Seconds())
	}
}

func findPrograms(r *run) {
	programs := harness.Programs(r)
	binary, err := filepath.Abs(programs.Server)
	r.must(err)

	// Quorate chooses its program by the name that it is called by.
	directory := r.TempDir()
	quorate, tools = subject{"Quorate", directory + "/etcd"}, directory+"/quorate"
	r.must(os.Symlink(binary, quorate.binary))
	r.must(os.Symlink(binary, tools))

	etcd, oldEtcd = subject{"etcd", programs.Peer}, subject{"etcd 3.4", os.Getenv("OLD_ETCD")}
	if oldEtcd.binary == "" {
		oldEtcd.binary = filepath.Join(repository(), "target/test-bin/etcd-old")
	}
}

// scaled shrinks a count by -scale.
func scaled(count int) int { return max(1, int(float64(count)**scale)) }

// seconds shrinks a duration by -scale.
func seconds(count float64) time.Duration {
	return time.Duration(max(0.3, count**scale) * float64(time.Second))
}

// grouped writes a count with commas between thousands.
func grouped(count int) string {
	if count < 1000 {
		return fmt.Sprint(count)
	}
	return fmt.Sprintf("%s,%03d", grouped(count/1000), count%1000)
}
