package chart

import (
	"fmt"
	"image/color"
	"math"
)

// The measures of figures.
const (
	Height      = 380 // pixels of a figure
	PanelWidth  = 240 // pixels between the axes of a panel
	PanelHeight = 280 // pixels between the axes of a panel
	PanelTop    = 50  // pixels above a panel, for title and heading
)

// The colours of figures.
var (
	Black = color.RGBA{0, 0, 0, 255}
	grey  = color.RGBA{200, 200, 200, 255}
	Blue  = color.RGBA{31, 91, 166, 255}
	Red   = color.RGBA{200, 60, 40, 255}
	Green = color.RGBA{40, 140, 70, 255}
)

// Axis maps values to pixels, by their logarithm if they lie far apart.
type Axis struct {
	Min, Max float64 // values
	From, To float64 // their pixels
	log      bool
}

// NewAxis returns an axis with room for the values from least to most, between two pixels.
func NewAxis(least, most, from, to float64) Axis {
	a := Axis{Min: 0, Max: most * 1.05, From: from, To: to}
	if least > 0 && most/least > 8 {
		a.log, a.Min = true, least*0.9
	}
	if a.Max <= a.Min {
		a.Max = a.Min + 1
	}
	return a
}

// At returns the pixel of a value.
func (a Axis) At(x float64) float64 {
	part := (x - a.Min) / (a.Max - a.Min)
	if a.log {
		part = math.Log(max(x, a.Min)/a.Min) / math.Log(a.Max/a.Min)
	}
	return a.From + part*(a.To-a.From)
}

// ticks returns round values on the axis: 1, 2 and 5 times powers of ten.
func (a Axis) ticks() (ts []float64) {
	if a.log {
		for p := math.Pow(10, math.Floor(math.Log10(a.Min))); p <= a.Max; p *= 10 {
			for _, k := range []float64{1, 2, 5} {
				if k*p >= a.Min && k*p <= a.Max && (k == 1 || a.Max/a.Min < 200) {
					ts = append(ts, k*p)
				}
			}
		}
		return ts
	}
	step := math.Pow(10, math.Floor(math.Log10(a.Max-a.Min)))
	for _, k := range []float64{0.1, 0.2, 0.5, 1} {
		if (a.Max-a.Min)/(k*step) <= 6 {
			step *= k
			break
		}
	}
	for i := math.Ceil(a.Min / step); i*step <= a.Max; i++ {
		ts = append(ts, i*step)
	}
	return ts
}

// Frame draws the axes of a panel whose left edge is at x. ys is nil if the panel has no
// scale of its own there.
func Frame(c Canvas, x float64, xs Axis, ys *Axis, what string) {
	const bottom = PanelTop + PanelHeight
	c.Text(x+PanelWidth/2, PanelTop-14, 0.5, what)
	for _, t := range xs.ticks() {
		c.Line(grey, 1, xs.At(t), PanelTop, xs.At(t), bottom)
		c.Text(xs.At(t), bottom+12, 0.5, fmt.Sprintf("%g", t))
	}
	if ys != nil {
		for _, t := range ys.ticks() {
			c.Line(grey, 1, x, ys.At(t), x+PanelWidth, ys.At(t))
			c.Text(x-5, ys.At(t), 1, fmt.Sprintf("%.3g", t))
		}
	}
	c.Line(Black, 1, x, PanelTop, x, bottom, x+PanelWidth, bottom)
}
