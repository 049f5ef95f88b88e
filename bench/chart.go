package bench

import (
	"fmt"
	"html"
	"strings"
)

// Dimensions of the chart, in pixels.
const (
	pictureWidth = 720
	barsLeft     = 300 // system names are drawn to the left of this x
	barHeight    = 16
	rowHeight    = 22
)

// barColor returns the color of a system's bars. The colors are visible on white and on black.
func barColor(name string) string {
	if name == Proxy {
		return "#2f81f7"
	}
	return "#8b949e"
}

// SVG returns a bar chart of each system's CPU time per transaction, with one group of bars per
// cell. A bar shows the median, and a line shows the range. The result is empty if only direct
// connections were measured.
func (r *Report) SVG() string {
	var b strings.Builder
	y := 0
	for _, c := range r.Options.Cells() {
		longest := 0.0
		for _, name := range r.systemNames(c) {
			if cpu := extractValues(r.collectSeries(c, name).cpu); len(cpu) > 0 {
				longest = max(longest, newSpread(cpu).Max)
			}
		}
		if longest == 0 {
			continue
		}
		y += rowHeight + 8
		writeSVGText(&b, 0, y, "font-weight='bold'", fmt.Sprintf("%s, %s protocol, clients: %d", c.Workload, c.Mode, c.Clients))
		for _, name := range r.systemNames(c) {
			cpu := extractValues(r.collectSeries(c, name).cpu)
			if len(cpu) == 0 {
				continue
			}
			y += rowHeight
			s := newSpread(cpu)
			at := func(v float64) float64 { return barsLeft + v/longest*(pictureWidth-barsLeft-70) }
			writeSVGText(&b, barsLeft-8, y, "text-anchor='end'", name)
			fmt.Fprintf(&b, "<rect x='%d' y='%d' width='%.1f' height='%d' rx='2' fill='%s'/>\n", barsLeft, y-barHeight+3, at(s.Median)-barsLeft, barHeight, barColor(name))
			fmt.Fprintf(&b, "<path d='M%.1f %dH%.1f' stroke='currentColor' opacity='.5'/>\n", at(s.Min), y-barHeight/2+3, at(s.Max))
			writeSVGText(&b, int(at(s.Max))+6, y, "", fmt.Sprintf("%.1f us", s.Median))
		}
	}
	if y == 0 {
		return ""
	}
	return fmt.Sprintf("<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 %d %d' font-family='system-ui, sans-serif' font-size='13' fill='currentColor'>\n"+
		"<style>:root{color:#1f2328}@media(prefers-color-scheme:dark){:root{color:#e6edf3}}</style>\n"+
		"<title>CPU time per transaction, lower is better</title>\n%s</svg>\n", pictureWidth, y+12, b.String())
}

func writeSVGText(b *strings.Builder, x, y int, attributes, words string) {
	fmt.Fprintf(b, "<text x='%d' y='%d' %s>%s</text>\n", x, y, attributes, html.EscapeString(words))
}
