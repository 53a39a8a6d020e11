package report

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
)

// maxColumns is the most points that a chart has, however long the run is.
const maxColumns = 360

// A scale converts a value to a y coordinate in the picture. As always in SVG, y grows downwards.
type scale func(float64) float64

// drawCharts adds three charts to the SVG picture t: throughput, latency and errors over time.
//
// t.window is the period that the picture shows. samples holds the results of the clients'
// operations, in bins of binWidth each. drawCharts divides the window into columns of equal
// duration, and computes one value per column for each curve.
//
// The picture is built from the top down, and t.Height is its height so far. Each chart draws its
// heading and grid there, raises t.Height, and returns the scale with which its values are then
// drawn. The literal numbers are heights, margins and text offsets in the units of the picture. A
// class is the CSS class of a shape or text.
func (t *timeline) drawCharts(samples *Samples) {
	c := t.measureColumns(samples)

	y := t.linearChart("Operations per second", 80, slices.Max(c.succeeded))
	t.area("throughput", c.columns, c.succeeded, y)

	// Write the legend of the latency chart, which comes next.
	t.addText("key p99", "p99", 70, t.Height+20)
	t.addText("key median", "median", 106, t.Height+20)
	y = t.latencyChart(slices.Concat(c.median, c.p99))
	t.curve("curve p99", c.columns, c.p99, y)
	t.curve("curve median", c.columns, c.median, y)

	y = t.linearChart("Errors per second", 48, slices.Max(c.failed))
	t.area("errors", c.columns, c.failed, y)
}

// chartValues holds what the charts show. Each slice has one element for each column.
type chartValues struct {
	columns           []span
	succeeded, failed []float64 // operations per second
	median, p99       []float64 // latencies in seconds
}

// measureColumns divides the window into columns of equal duration, and computes their values.
func (t *timeline) measureColumns(samples *Samples) chartValues {
	// step is the duration of a column. It is rounded up to whole bins.
	step := ((t.window.to-t.window.from)/maxColumns + binWidth - 1).Truncate(binWidth)
	var c chartValues
	for at := t.window.from; at < t.window.to; at += step {
		column := span{at, min(at+step, t.window.to)}
		sum := samples.sum(column)
		length := (column.to - column.from).Seconds()
		c.columns = append(c.columns, column)
		c.succeeded = append(c.succeeded, float64(sum.succeeded)/length)
		c.failed = append(c.failed, float64(sum.failed)/length)
		c.median = append(c.median, sum.quantile(0.5).Seconds())
		c.p99 = append(c.p99, sum.quantile(0.99).Seconds())
	}
	return c
}

// linearChart adds the heading and grid of a chart for values from 0 to maxValue, and returns
// its scale.
func (t *timeline) linearChart(title string, height, maxValue float64) scale {
	t.heading(title)
	t.Height += height + 8
	bottom, limit := t.Height, roundUp(maxValue)
	y := func(v float64) float64 { return roundToTenth(bottom - v/limit*height) }
	for _, v := range []float64{0, limit / 2, limit} {
		t.labelledGridLine(strconv.FormatFloat(v, 'f', -1, 64), y(v))
	}
	return y
}

// roundUp returns the lowest of 1, 2, 3, 4, 6, 8, 10, 20, 30 and so on that is at least v. Half of
// such a number makes a short label for the middle grid line.
func roundUp(v float64) float64 {
	for power := 1.0; ; power *= 10 {
		for _, digit := range []float64{1, 2, 3, 4, 6, 8} {
			if digit*power >= v {
				return digit * power
			}
		}
	}
}

// latencyChart adds the heading and grid of a logarithmic chart, and returns its scale. The chart
// spans the whole powers of ten that enclose the values, which are in seconds. Zeros are ignored,
// because they stand for columns without a measurement.
func (t *timeline) latencyChart(values []float64) scale {
	const height = 96
	// low and high are exponents of ten. The chart spans at least 1 ms to 100 ms.
	low, high := -3.0, -1.0
	for _, v := range values {
		if v > 0 {
			low, high = min(low, math.Floor(math.Log10(v))), max(high, math.Ceil(math.Log10(v)))
		}
	}

	t.heading("Latency")
	t.Height += height + 8
	bottom := t.Height
	y := func(v float64) float64 { return roundToTenth(bottom - (math.Log10(v)-low)/(high-low)*height) }
	for power := int(low); power <= int(high); power++ {
		name := fmt.Sprintf("%g s", math.Pow10(power))
		if power < 0 {
			name = fmt.Sprintf("%g ms", math.Pow10(power+3))
		}
		t.labelledGridLine(name, y(math.Pow10(power)))
	}
	return y
}

// labelledGridLine draws a horizontal grid line with its label.
func (t *timeline) labelledGridLine(name string, y float64) {
	t.gridLine(y)
	t.addText("level", name, plotLeft-8, y+3.5)
}

// area draws the values as a filled step chart. In an SVG path, M moves to a point, V and H draw a
// vertical and a horizontal line, and z closes the shape.
func (t *timeline) area(class string, columns []span, values []float64, y scale) {
	var path strings.Builder
	fmt.Fprintf(&path, "M%g %g", plotLeft, y(0))
	for i, v := range values {
		fmt.Fprintf(&path, "V%gH%g", y(v), t.x(columns[i].to))
	}
	fmt.Fprintf(&path, "V%gz", y(0))
	t.Shapes = append(t.Shapes, shape{Class: class, Path: path.String()})
}

// curve draws a line that is broken where a value is 0.
func (t *timeline) curve(class string, columns []span, values []float64, y scale) {
	var path strings.Builder
	for i, v := range values {
		x := t.x((columns[i].from + columns[i].to) / 2)
		switch {
		case v == 0:
			// Draw nothing, which breaks the line.
		case i == 0 || values[i-1] == 0:
			fmt.Fprintf(&path, "M%g %gh0", x, y(v)) // h0 makes a single point a dot
		default:
			fmt.Fprintf(&path, "L%g %g", x, y(v))
		}
	}
	t.Shapes = append(t.Shapes, shape{Class: class, Path: path.String()})
}
