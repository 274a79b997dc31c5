package main

// The chart shows Quorate's share of etcd's CPU as an SVG, with the worst kind of work first. It has a background of its own, so that it
// reads the same in light and dark themes.

import (
	"bytes"
	"cmp"
	"fmt"
	"html"
	"math"
	"slices"
)

type bar struct {
	name  string
	share spread
}

func medianShare(bars []bar) float64 {
	var shares []float64
	for _, b := range bars {
		shares = append(shares, b.share.median)
	}
	return spreadOf(shares).median
}

// These are pixels. The names end at nameRight, and the figures at figureRight.
const (
	chartWidth, margin                    = 760, 12
	nameRight, figureRight                = 326, 368
	plotLeft, plotRight, plotTop          = 376, 740, 70
	rowHeight, barHeight, heightBelowPlot = 13, 9, 44
)

// Blue and orange also differ for the color-blind.
const (
	cheaperColor, dearerColor       = "#6aa9e9", "#f0883e"
	textColor, noteColor, gridColor = "#1f2328", "#59636e", "#e4e8ec"
)

type canvas struct {
	bytes.Buffer
	shareMax, plotBottom float64
}

func chart(bars []bar) []byte {
	bars = slices.SortedStableFunc(slices.Values(bars), func(a, b bar) int { return cmp.Compare(b.share.median, a.share.median) })
	c := &canvas{shareMax: 1.1, plotBottom: float64(plotTop + rowHeight*len(bars))}
	runs := math.MaxInt
	for _, b := range bars {
		c.shareMax, runs = max(c.shareMax, b.share.high), min(runs, b.share.count)
	}
	method := fmt.Sprintf("A bar is the median of %d runs, and a whisker their range.", runs)
	if runs == 1 {
		method = "One run."
	}

	const title = "Quorate's CPU time as a share of etcd's"
	median, worst, best := medianShare(bars), bars[0], bars[len(bars)-1]
	fmt.Fprintf(c, `<svg xmlns="http://www.w3.org/2000/svg" width="%[1]d" height="%[2]g" viewBox="0 0 %[1]d %[2]g" role="img" `+
		`font-family="Helvetica, Arial, sans-serif" font-size="12">`+"\n", chartWidth, c.plotBottom+heightBelowPlot)
	fmt.Fprintf(c, "<title>%s</title>\n<desc>A bar chart of %d kinds of work. The median share is %s. The highest is %s (%s), and the lowest %s (%s).</desc>\n",
		title, len(bars), significant(median),
		significant(worst.share.median), html.EscapeString(worst.name), significant(best.share.median), html.EscapeString(best.name))
	c.WriteString(`<rect width="100%" height="100%" rx="6" fill="#fff"/>` + "\n")
	c.text(margin, 24, textColor, `font-size="15" font-weight="bold"`, title)
	c.text(margin, 42, noteColor, "", "One member, proxy or command each; shorter is better. "+method)
	c.text(margin, c.plotBottom+heightBelowPlot-margin, noteColor, "", "Writes include later compression. For v2, etcd is 3.4. "+floorMeaning)

	c.grid()
	for row, b := range bars {
		c.bar(plotTop+rowHeight*(float64(row)+0.5), b)
	}
	c.marks(median)
	c.WriteString("</svg>\n")
	return c.Bytes()
}

func (c *canvas) x(share float64) float64 { return plotLeft + (plotRight-plotLeft)*share/c.shareMax }

func (c *canvas) text(x, y float64, color, attributes, text string) {
	fmt.Fprintf(c, `<text x="%.1f" y="%g" fill="%s" %s>%s</text>`+"\n", x, y, color, attributes, html.EscapeString(text))
}

func (c *canvas) vertical(share float64, color, attributes string) {
	fmt.Fprintf(c, `<path d="M%.1f %dV%g" stroke="%s" %s/>`+"\n", c.x(share), plotTop-3, c.plotBottom+3, color, attributes)
}

func (c *canvas) grid() {
	const linesMax = 7
	step := 0.25
	for c.shareMax/step > linesMax {
		step *= 2
	}
	for share := 0.0; share <= c.shareMax; share += step {
		c.vertical(share, gridColor, "")
		c.text(c.x(share), c.plotBottom+16, noteColor, `text-anchor="middle"`, fmt.Sprint(share))
	}
}

func (c *canvas) bar(middle float64, b bar) {
	color := cheaperColor
	if rounded(b.share.median) > 1 {
		color = dearerColor
	}
	c.text(nameRight, middle+4, textColor, `text-anchor="end"`, b.name)
	c.text(figureRight, middle+4, textColor, `text-anchor="end" font-weight="bold"`, significant(b.share.median))
	fmt.Fprintf(c, `<rect x="%d" y="%g" width="%.1f" height="%d" fill="%s"/>`+"\n",
		plotLeft, middle-barHeight/2.0, c.x(b.share.median)-plotLeft, barHeight, color)
	if b.share.count > 1 {
		fmt.Fprintf(c, `<path d="M%.1f %gv6m0-3H%.1fm0-3v6" fill="none" stroke="%s"/>`+"\n", c.x(b.share.low), middle-3, c.x(b.share.high), textColor)
	}
}

// marks draws the lines of etcd and of the median. Their names point away from each other.
func (c *canvas) marks(median float64) {
	medianAnchor, etcdAnchor := `text-anchor="end"`, `text-anchor="start"`
	if median > 1 {
		medianAnchor, etcdAnchor = etcdAnchor, medianAnchor
	}
	c.vertical(median, noteColor, `stroke-dasharray="3 3"`)
	c.text(c.x(median), plotTop-7, noteColor, medianAnchor, "median of all: "+significant(median))
	c.vertical(1, textColor, `stroke-width="1.5"`)
	c.text(c.x(1), plotTop-7, textColor, etcdAnchor+` font-weight="bold"`, "etcd")
}
