// Command performance measures Quorate beside etcd and makes the tables and the chart of docs/performance.md. It judges nothing.
//
// QUORATE_BIN, PEER_BIN, PEER_CTL, PEER_UTL, OLD_ETCD and LAST_RELEASE name the programs. Members listen on loopback, and their data lies below TMPDIR.
package main

import (
	"context"
	"flag"
	"log"
	"os"
	"os/signal"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"syscall"
	"time"

	"quorate/tests/harness"
)

var (
	runs         = flag.Int("runs", 3, "how often each program does the work of a table, unless that is one of gigabytes")
	scale        = flag.Float64("scale", 1, "factor for all sizes and durations; 0.01 makes a smoke run")
	budget       = flag.Duration("budget", 45*time.Minute, "time for all parts; one that exceeds its share prints the rows that it has")
	chartPath    = flag.String("chart", "", "file for the chart of the part workloads (default docs/pictures/cpu-share.svg, and none with -scale or -group)")
	onlyGroup    = flag.String("group", "", "the only group that the part workloads runs: "+strings.Join(groupNames(), ", "))
	gigabytes    = flag.Float64("gigabytes", 10, "size of the store in the part pods")
	rollingNodes = flag.Int("nodes", 5000, "size of the store in the part rolling, in Kubernetes nodes")
	fillTime     = flag.Duration("fill", 10*time.Minute, "how long the part rolling may add pods to the store of each program")
	quorateLoad  = flag.Float64("quorate-load", 0, "Quorate's largest load in writes/s, for the part rolling without the part largest")
	etcdLoad     = flag.Float64("etcd-load", 0, "etcd's largest load in writes/s, for the part rolling without the part largest")
)

type part struct {
	name    string
	about   string
	measure func(context.Context)
	// The usual time on two cores decides the part's share of the budget.
	minutes float64
}

// defaultParts make docs/performance.md.
func defaultParts() []part {
	repeats := float64(*runs)
	return []part{
		{"workloads", "the CPU on each kind of work and through each interface; draws the chart", workloads, 3.2 * repeats},
		{"kubernetes", "the load of 500 and 2,000 nodes", kubernetes, 2.5 * repeats},
		{"largest", "the highest sustainable rate of Kubernetes' writes", largestLoad, 2.4 * repeats},
		{"calls", "the Go client's calls, and the loss of the leader", calls, 1.2 * repeats},
		{"others", "TLS with a user, v2, overload and a restore", others, 2.2 * repeats},
		// Large stores come last, because the machine is unsteady for minutes after it has freed their files and memory.
		{"keys", "one member with a million keys, in one run", keys, 2},
	}
}

// optionalParts run only if they are named, and only once.
func optionalParts() []part {
	return []part{
		{"costs", "counts for each call, beside the last release; needs root, valgrind and ss", costs, 4},
		{"replicas", "watchers at replicas, and a lost site", readReplicas, 2.5},
		{"rolling", "restarts and a replacement at half the largest load", rolling, 3 + float64(*rollingNodes)/4000},
		{"many-keys", "one member of Quorate with ten million keys", manyKeys, 2},
		{"pods", "one member of Quorate with gigabytes of pods", largeStore, 0.5 + *gigabytes/2.5},
	}
}

func printUsage() {
	list := func(heading string, parts []part) {
		log.Print("\n", heading)
		for _, p := range parts {
			log.Printf("  %-12s%s", p.name, p.about)
		}
	}

	log.Print("usage: QUORATE_BIN=FILE PEER_BIN=FILE performance [FLAG...] [PART...]")
	log.Print("\nThe default parts also need PEER_CTL, PEER_UTL and OLD_ETCD, and costs needs LAST_RELEASE.")
	log.Print("`cargo xtask performance` builds each of these programs unless its variable is set.")
	list("The default parts:", defaultParts())
	list("The other parts run only if they are named, and only once:", optionalParts())
	log.Print("\nFlags:")
	flag.PrintDefaults()
}

// chosenParts ends the program if the command line is wrong.
func chosenParts() (chosen []part) {
	for _, p := range slices.Concat(defaultParts(), optionalParts()) {
		if slices.Contains(flag.Args(), p.name) {
			chosen = append(chosen, p)
		}
	}
	isGroup := *onlyGroup == "" || slices.Contains(groupNames(), *onlyGroup)
	if len(chosen) < flag.NArg() || !isGroup || *runs < 1 || os.Getenv("QUORATE_BIN") == "" {
		printUsage()
		os.Exit(1)
	}
	if len(chosen) == 0 {
		return defaultParts()
	}
	return chosen
}

// These are the measured programs, and Quorate under the names that offer its tools.
var (
	quorate, etcd, oldEtcd  subject
	tools, etcdctl, etcdutl string
)

func main() {
	log.SetFlags(0)
	flag.Usage = printUsage
	flag.Parse()
	chosen := chosenParts()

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
	quorate = subject{"Quorate", directory + "/etcd"}
	tools, etcdctl, etcdutl = directory+"/quorate", directory+"/etcdctl", directory+"/etcdutl"
	for _, link := range []string{quorate.binary, tools, etcdctl, etcdutl} {
		r.must(os.Symlink(binary, link))
	}

	etcd, oldEtcd = subject{"etcd", programs.Peer}, subject{"etcd 3.4", os.Getenv("OLD_ETCD")}
	if oldEtcd.binary == "" {
		oldEtcd.binary = filepath.Join(repository(), "target/test-bin/etcd-old")
	}
}

// control returns the subject's etcdctl.
func (r *run) control() string {
	if r.subject == quorate {
		return etcdctl
	}
	return harness.Programs(r).PeerControl
}

// utility returns the subject's etcdutl.
func (r *run) utility() string {
	if r.subject == quorate {
		return etcdutl
	}
	return harness.Programs(r).PeerUtility
}

// scaled shrinks a count by -scale.
func scaled(count int) int { return max(1, int(float64(count)**scale)) }

// seconds shrinks a duration by -scale.
func seconds(count float64) time.Duration {
	return time.Duration(max(0.3, count**scale) * float64(time.Second))
}
