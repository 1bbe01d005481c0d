package chart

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

// Curves draws curves in one panel whose axes begin at 0, as SVG.
func Curves(w io.Writer, title, across string, curves []Curve) error {
	const left, legend = 40, 20 // pixels: beside the panel, and from one name to the next
	var right, top float64
	longest := 0
	for _, k := range curves {
		for i := range k.X {
			right, top = max(right, k.X[i]), max(top, k.Y[i])
		}
		longest = max(longest, len(k.Name))
	}
	const names = left + PanelWidth + 3*legend
	c := NewSVG(names+(longest+2)*glyph, Height)
	xs, ys := NewAxis(0, right, left, left+PanelWidth), NewAxis(0, top, PanelTop+PanelHeight, PanelTop)
	c.Text(10, 15, 0, title)
	Frame(c, left, xs, &ys, "")
	c.Text(left+PanelWidth/2, PanelTop+PanelHeight+32, 0.5, across)
	colours := []color.RGBA{Blue, Red, Green, Black}
	for i, k := range curves {
		colour := colours[i%len(colours)]
		var line []float64
		for j := range k.X {
			line = append(line, xs.At(k.X[j]), ys.At(k.Y[j]))
			if k.Measured {
				c.Dot(colour, xs.At(k.X[j]), ys.At(k.Y[j]), 3)
			}
		}
		c.Line(colour, 1.5, line...)
		y := float64(PanelTop + (i+1)*legend)
		c.Line(colour, 3, names-1.5*legend, y, names-0.5*legend, y)
		c.Text(names, y, 0, k.Name)
	}
	return c.Encode(w)
}
