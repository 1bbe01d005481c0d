// Package chart draws figures, as SVG or PNG.
//
// A figure is drawn on a canvas, and has panels beside each other, each in a frame of axes. The
// same drawing gives the same bytes. Nothing is written before Encode, and only that can fail.
package chart
