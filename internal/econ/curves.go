package econ

import (
	"image/color"
	"io"
)

// Curve is one line of a figure.
type Curve struct {
	Name     string
	X, Y     []float64
	Measured bool // its points are marked; else it follows from a formula
}

// PlotCurves draws curves in one panel whose axes begin at 0, as SVG.
func PlotCurves(w io.Writer, title, across string, curves []Curve) error {
	const left, legend = 40, 20 // pixels: beside the panel, and from one name to the next
	var right, top float64
	longest := 0
	for _, k := range curves {
		for i := range k.X {
			right, top = max(right, k.X[i]), max(top, k.Y[i])
		}
		longest = max(longest, len(k.Name))
	}
	const names = left + panelWidth + 3*legend
	c := &svg{width: names + (longest+2)*glyph, height: figureHeight}
	xs, ys := newAxis(0, right, left, left+panelWidth), newAxis(0, top, panelTop+panelHeight, panelTop)
	c.text(10, 15, 0, title)
	frame(c, left, xs, &ys, "")
	c.text(left+panelWidth/2, panelTop+panelHeight+32, 0.5, across)
	colours := []color.RGBA{blue, red, green, black}
	for i, k := range curves {
		colour := colours[i%len(colours)]
		var line []float64
		for j := range k.X {
			line = append(line, xs.at(k.X[j]), ys.at(k.Y[j]))
			if k.Measured {
				c.dot(colour, xs.at(k.X[j]), ys.at(k.Y[j]), 3)
			}
		}
		c.line(colour, 1.5, line...)
		y := float64(panelTop + (i+1)*legend)
		c.line(colour, 3, names-1.5*legend, y, names-0.5*legend, y)
		c.text(names, y, 0, k.Name)
	}
	return c.write(w)
}
