// Package chart draws figures as SVG or PNG.
//
// A figure is a canvas with panels side by side, each with its own axes. The output is deterministic.
// Nothing is written before Encode, the only operation that can fail.
package chart
