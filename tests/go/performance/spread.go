package main

// Repeated measurements are published as a median and a range, with two significant digits.

import (
	"fmt"
	"math"
	"slices"
	"strconv"
)

type spread struct {
	low, median, high float64
	count             int
}

// spreadOf has a count of 0 if there are no values.
func spreadOf(values []float64) spread {
	count, sorted := len(values), slices.Sorted(slices.Values(values))
	if count == 0 {
		return spread{}
	}
	return spread{sorted[0], (sorted[(count-1)/2] + sorted[count/2]) / 2, sorted[count-1], count}
}

// text looks like "120 µs (110–130)". It has no range if all values round to the same number.
func (s spread) text(u unit) string {
	if s.count == 0 {
		return "failed"
	}
	text := u.digits(s.median) + u.suffix
	if low, high := u.digits(s.low), u.digits(s.high); low != high {
		text += fmt.Sprintf(" (%s–%s)", low, high)
	}
	return text
}

// rounded keeps two significant digits.
func rounded(value float64) float64 {
	near, _ := strconv.ParseFloat(strconv.FormatFloat(value, 'e', 1, 64), 64)
	return near
}

// significant writes two significant digits of a value that is not negative: 7,900, 21, 1.0 or 0.0085.
func significant(value float64) string {
	switch near := rounded(value); {
	case math.IsInf(near, 1):
		return "∞"
	case near == 0 || near >= 10:
		return grouped(int(near))
	default:
		decimals := 1
		for ; near < 0.995; near *= 10 {
			decimals++
		}
		return strconv.FormatFloat(rounded(value), 'f', decimals, 64)
	}
}

// grouped writes a count with commas between thousands.
func grouped(count int) string {
	if count < 1000 {
		return fmt.Sprint(count)
	}
	return fmt.Sprintf("%s,%03d", grouped(count/1000), count%1000)
}
