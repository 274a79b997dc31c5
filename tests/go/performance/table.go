package main

// A table runs the same work on each subject in turn, several times over, and prints their figures as Markdown.

import (
	"context"
	"fmt"
	"log"
	"maps"
	"slices"
	"strings"
	"time"
)

type unit struct {
	suffix         string
	higherIsBetter bool
	isUnranked     bool
	isCount        bool
}

// unranked is for a figure that only describes the conditions, so that neither column is the better one.
func (u unit) unranked() unit {
	u.isUnranked = true
	return u
}

func (u unit) digits(value float64) string {
	if u.isCount {
		return strings.TrimSuffix(significant(value), ".0")
	}
	return significant(value)
}

var (
	factor    = unit{}
	plain     = unit{isCount: true}
	perSecond = unit{higherIsBetter: true}
	micros    = unit{suffix: " µs"}
	millis    = unit{suffix: " ms"}
	secs      = unit{suffix: " s"}
	kilobytes = unit{suffix: " KB"}
	megabytes = unit{suffix: " MB"}
	ofACore   = unit{suffix: " % of a core"}
)

type figure struct {
	row   string
	value float64
	unit
}

// add also logs the figure at once, so that a run that is cut short leaves what it has measured.
func (r *run) add(row string, value float64, u unit) {
	log.Printf("    %s: %s: %.5g%s", r.title, row, value, u.suffix)
	r.figures = append(r.figures, figure{row, value, u})
}
func (r *run) addBytes(row string, count int)         { r.add(row, float64(count)/1e6, megabytes) }
func (r *run) addMillis(row string, d time.Duration)  { r.add(row, d.Seconds()*1e3, millis) }
func (r *run) addSeconds(row string, d time.Duration) { r.add(row, d.Seconds(), secs) }

// remark adds a sentence below the table. The text follows the subject's title, as in "In 2 of 3 runs, etcd lost events."
func (r *run) remark(text string) { r.remarks = append(r.remarks, text) }

func (r *run) value(row string) (value float64, found bool) {
	if i := slices.IndexFunc(r.figures, func(f figure) bool { return f.row == row }); i >= 0 {
		return r.figures[i].value, true
	}
	return 0, false
}

// A column holds the runs of one subject.
type column []*run

// results has the column of Quorate, and may have a second one to compare it with.
type results []column

// table repeats the work as often as -runs says.
func table(ctx context.Context, title string, work func(*run), subjects ...subject) results {
	return tableOfRuns(ctx, *runs, title, work, subjects)
}

// singleTable is for work that takes too long to be repeated.
func singleTable(ctx context.Context, title string, work func(*run), subjects ...subject) {
	tableOfRuns(ctx, 1, title, work, subjects)
}

// tableOfRuns lets the subjects alternate, so that a slow period of the machine hits both.
func tableOfRuns(ctx context.Context, count int, title string, work func(*run), subjects []subject) results {
	all := make(results, len(subjects))
	for range count {
		for i, s := range subjects {
			r := &run{ctx: ctx, subject: s}
			log.Printf("%5.1f s  %s: %s", timed(func() { r.do(work) }).Seconds(), s.title, title)
			all[i] = append(all[i], r)
		}
	}

	if count == 1 {
		title += " (one run)"
	}
	all.print(title)
	return all
}

func (all results) print(title string) {
	head := []string{"measurement"}
	for _, c := range all {
		head = append(head, c[0].title)
	}
	if len(all) == 2 {
		head = append(head, "ratio")
	}

	fmt.Printf("\n## %s\n\n", title)
	printRow(head)
	fmt.Println(strings.Repeat("|---", len(head)) + "|")
	for _, f := range all.rows() {
		printRow(all.cells(f))
	}
	for _, c := range all {
		c.printRemarks()
	}
}

// rows returns the first figure of each row.
func (all results) rows() (first []figure) {
	for _, r := range slices.Concat(all...) {
		for _, f := range r.figures {
			if !slices.ContainsFunc(first, func(known figure) bool { return known.row == f.row }) {
				first = append(first, f)
			}
		}
	}
	return first
}

// cells are bold if Quorate is worse, by enough to show in the ratio.
func (all results) cells(f figure) []string {
	texts := []string{f.row}
	for _, c := range all {
		texts = append(texts, c.spread(f.row).text(f.unit))
	}
	if len(all) < 2 {
		return texts
	}

	ratio := all.ratio(f.row)
	texts = append(texts, ratio.text(factor))
	if shown := rounded(ratio.median); ratio.count > 0 && !f.isUnranked && shown != 1 && (shown < 1) == f.higherIsBetter {
		for i, text := range texts {
			texts[i] = "**" + text + "**"
		}
	}
	return texts
}

// ratio divides each run of Quorate by the run of the other subject that followed it.
func (all results) ratio(row string) spread {
	var ratios []float64
	for i := range all[0] {
		ours, hasOurs := all[0][i].value(row)
		theirs, hasTheirs := all[1][i].value(row)
		switch {
		case !hasOurs || !hasTheirs:
		case ours == theirs:
			// Both may be 0.
			ratios = append(ratios, 1)
		default:
			ratios = append(ratios, ours/theirs)
		}
	}
	return spreadOf(ratios)
}

func (c column) spread(row string) spread {
	var values []float64
	for _, r := range c {
		if value, found := r.value(row); found {
			values = append(values, value)
		}
	}
	return spreadOf(values)
}

func (c column) printRemarks() {
	counts := map[string]int{}
	for _, r := range c {
		for _, text := range r.remarks {
			counts[text]++
		}
		if r.failed {
			counts["**failed or ran out of time, so its figures are incomplete**"]++
		}
	}

	for _, text := range slices.Sorted(maps.Keys(counts)) {
		if len(c) == 1 {
			fmt.Printf("\n%s %s.\n", c[0].title, text)
		} else {
			fmt.Printf("\nIn %d of %d runs, %s %s.\n", counts[text], len(c), c[0].title, text)
		}
	}
}

func printRow(cells []string) { fmt.Printf("| %s |\n", strings.Join(cells, " | ")) }
