package chart

import (
	"fmt"
	"html"
	"image"
	"image/color"
	"image/draw"
	"image/png"
	"io"
	"math"
	"strings"

	"golang.org/x/image/font"
	"golang.org/x/image/font/basicfont"
	"golang.org/x/image/math/fixed"
	"golang.org/x/image/vector"
)

// Canvas is what a figure is drawn on. Lengths are in pixels from the upper left corner.
type Canvas interface {
	// Line joins the points (x0, y0, x1, y1, ...).
	Line(c color.RGBA, width float64, points ...float64)
	// Dot fills a circle.
	Dot(c color.RGBA, x, y, radius float64)
	// Text writes s beside x: to its right, around it or to its left, as align is 0, 0.5 or 1. y
	// is the middle of its height.
	Text(x, y, align float64, s string)
	// Encode writes what has been drawn, in the format of the canvas.
	Encode(w io.Writer) error
}

// glyph is the width of a character, in pixels: of the font of pictures.
const glyph = 7

// svg is a canvas that becomes a text.
type svg struct {
	strings.Builder
	width, height int
}

// NewSVG returns a white canvas that becomes an SVG.
func NewSVG(width, height int) Canvas { return &svg{width: width, height: height} }

func (v *svg) Line(c color.RGBA, width float64, points ...float64) {
	v.WriteString(`<polyline points="`)
	for i, p := range points {
		if i > 0 {
			v.WriteByte(' ')
		}
		fmt.Fprintf(v, "%.1f", p)
	}
	fmt.Fprintf(v, `" fill="none" stroke="%s" stroke-width="%g"/>`+"\n", hex(c), width)
}

func (v *svg) Dot(c color.RGBA, x, y, radius float64) {
	fmt.Fprintf(v, `<circle cx="%.1f" cy="%.1f" r="%g" fill="%s"/>`+"\n", x, y, radius, hex(c))
}

func (v *svg) Text(x, y, align float64, s string) {
	anchor := [...]string{"start", "middle", "end"}[int(2*align)]
	fmt.Fprintf(v, `<text x="%.1f" y="%.1f" text-anchor="%s">%s</text>`+"\n", x, y+4, anchor, html.EscapeString(s))
}

func (v *svg) Encode(w io.Writer) error {
	_, err := fmt.Fprintf(w, `<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" viewBox="0 0 %[1]d %[2]d" font-family="monospace" font-size="12">
<rect width="100%%" height="100%%" fill="white"/>
%s</svg>
`, v.width, v.height, v.String())
	return err
}

func hex(c color.RGBA) string { return fmt.Sprintf("#%02x%02x%02x", c.R, c.G, c.B) }

// bitmap is a canvas that becomes a PNG.
type bitmap struct{ *image.RGBA }

// NewPNG returns a white canvas that becomes a PNG.
func NewPNG(width, height int) Canvas {
	b := bitmap{image.NewRGBA(image.Rect(0, 0, width, height))}
	draw.Draw(b, b.Bounds(), image.White, image.Point{}, draw.Src)
	return b
}

// fill paints the inside of a polygon.
func (b bitmap) fill(c color.RGBA, points ...float64) {
	x0, y0, x1, y1 := points[0], points[1], points[0], points[1]
	for i := 0; i < len(points); i += 2 {
		x0, x1 = min(x0, points[i]), max(x1, points[i])
		y0, y1 = min(y0, points[i+1]), max(y1, points[i+1])
	}
	box := image.Rect(int(x0), int(y0), int(x1)+1, int(y1)+1)
	r := vector.NewRasterizer(box.Dx(), box.Dy())
	for i := 0; i < len(points); i += 2 {
		x, y := float32(points[i])-float32(box.Min.X), float32(points[i+1])-float32(box.Min.Y)
		if i == 0 {
			r.MoveTo(x, y)
		} else {
			r.LineTo(x, y)
		}
	}
	r.ClosePath()
	r.Draw(b, box, image.NewUniform(c), image.Point{})
}

func (b bitmap) Line(c color.RGBA, width float64, points ...float64) {
	for i := 2; i < len(points); i += 2 {
		x, y, u, v := points[i-2], points[i-1], points[i], points[i+1]
		length := math.Hypot(u-x, v-y)
		if length == 0 {
			continue
		}
		dx, dy := (v-y)/length*width/2, (x-u)/length*width/2
		b.fill(c, x+dx, y+dy, u+dx, v+dy, u-dx, v-dy, x-dx, y-dy)
	}
}

func (b bitmap) Dot(c color.RGBA, x, y, radius float64) {
	var points []float64
	for i := range 12 {
		s, t := math.Sincos(float64(i) * math.Pi / 6)
		points = append(points, x+radius*t, y+radius*s)
	}
	b.fill(c, points...)
}

func (b bitmap) Text(x, y, align float64, s string) {
	x -= align * float64(glyph*len(s))
	d := font.Drawer{Dst: b, Src: image.Black, Face: basicfont.Face7x13, Dot: fixed.P(int(x), int(y)+4)}
	d.DrawString(s)
}

func (b bitmap) Encode(w io.Writer) error { return png.Encode(w, b) }
