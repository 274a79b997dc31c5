package main

// A table runs the same work on each subject in turn, and prints their figures as Markdown.

import (
	"context"
	"fmt"
	"log"
	"math"
	"slices"
	"strings"
	"time"
)

type unit struct {
	suffix         string
	higherIsBetter bool
	isUnranked     bool
}

// unranked is for a figure that only describes the conditions, so that neither column is the better one.
func (u unit) unranked() unit {
	u.isUnranked = true
	return u
}

var (
	plain     = unit{}
	perSecond = unit{higherIsBetter: true}
	micros    = unit{suffix: " µs"}
	millis    = unit{suffix: " ms"}
	secs      = unit{suffix: " s"}
	megabytes = unit{suffix: " MB"}
	ofACore   = unit{suffix: " % of a core"}

	megabytesPerSecond = unit{suffix: " MB/s"}
)

type figure struct {
	row   string
	value float64
	unit
}

// add also logs the figure at once, so that a run that is cut short leaves what it has measured.
func (r *run) add(row string, value float64, u unit) {
	log.Printf("    %s: %s: %s%s", r.title, row, decimal(value, 3), u.suffix)
	r.figures = append(r.figures, figure{row, value, u})
}
func (r *run) addBytes(row string, count int)        { r.add(row, float64(count)/1e6, megabytes) }
func (r *run) addMillis(row string, d time.Duration) { r.add(row, d.Seconds()*1e3, millis) }
func (r *run) addSeconds(row string, d time.Duration) {
	r.add(row, d.Round(time.Millisecond).Seconds(), secs)
}

// table takes one or two subjects. A row is bold if the first subject is worse than the second.
func table(ctx context.Context, title string, work func(*run), subjects ...subject) {
	var runs []*run
	var rows []string
	head := []string{""}
	for _, s := range subjects {
		began := time.Now()
		r := &run{ctx: ctx, subject: s}
		r.do(work)
		log.Printf("%5.1f s  %s: %s", time.Since(began).Seconds(), s.title, title)

		runs, head = append(runs, r), append(head, s.title)
		for _, f := range r.figures {
			if !slices.Contains(rows, f.row) {
				rows = append(rows, f.row)
			}
		}
	}
	if len(runs) == 2 {
		head = append(head, "ratio")
	}

	fmt.Printf("\n## %s\n\n", title)
	printRow(head)
	fmt.Println(strings.Repeat("|---", len(head)) + "|")
	for _, row := range rows {
		printRow(cells(row, runs))
	}
	for _, r := range runs {
		if r.failed {
			fmt.Printf("\n**The column \"%s\" is incomplete: its run failed or ran out of time.**\n", r.title)
		}
	}
}

func cells(row string, runs []*run) []string {
	texts := []string{row, "", "", ""}[:2*len(runs)]
	var found []figure
	for column, r := range runs {
		if i := slices.IndexFunc(r.figures, func(f figure) bool { return f.row == row }); i >= 0 {
			found = append(found, r.figures[i])
			texts[1+column] = decimal(r.figures[i].value, 3) + r.figures[i].suffix
		}
	}
	if len(found) < 2 {
		return texts
	}

	ours, theirs := found[0].value, found[1].value
	if theirs != 0 {
		texts[3] = decimal(ours/theirs, 2)
	}
	if !found[0].isUnranked && ours != theirs && (ours < theirs) == found[0].higherIsBetter {
		for i, text := range texts {
			if text != "" {
				texts[i] = "**" + text + "**"
			}
		}
	}
	return texts
}

func printRow(cells []string) { fmt.Printf("| %s |\n", strings.Join(cells, " | ")) }

// decimal writes at least so many significant digits, and whole numbers without a fraction.
func decimal(value float64, digits int) string {
	if value == math.Trunc(value) || value >= 100 {
		return grouped(int(math.Round(value)))
	}
	return fmt.Sprintf("%.*f", max(0, digits-1-int(math.Floor(math.Log10(math.Abs(value))))), value)
}
