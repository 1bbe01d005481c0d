package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"slices"

	"github.com/unum-os/unum/internal/lab/chart"
)

// tolerance is the part by which a result may differ from its prediction.
const tolerance = 0.2

// result is one scenario under one way.
type result struct {
	Workload string  `json:"workload"`
	Way      string  `json:"way"`
	Seed     uint64  `json:"seed"`
	Scale    float64 `json:"scale"`
	Slowdown float64 `json:"slowdown"`
	Moves    float64 `json:"moves"`
	Kills    float64 `json:"kills"` // of jobs, for lack of memory
}

// readResults returns the results of one workload and scale in a file, which need not exist.
func readResults(path string, work workload) (all []result) {
	lines, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for line := range bytes.Lines(must(lines, err)) {
		var r result
		must(0, json.Unmarshal(line, &r))
		if r.Workload == work.name && r.Scale == work.scale {
			all = append(all, r)
		}
	}
	return all
}

func (r result) appendTo(path string) {
	if path != "" {
		f := must(os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o644))
		must(0, errors.Join(json.NewEncoder(f).Encode(r), f.Close()))
	}
}

// sample is one figure of several runs.
type sample []float64

func (s sample) mean() (mean float64) {
	for _, x := range s {
		mean += x / float64(len(s))
	}
	return mean
}

// half returns half the width of the mean's 95% confidence interval, or 0 if there is none.
func (s sample) half() float64 {
	if len(s) < 2 {
		return 0
	}
	n, mean, squares := float64(len(s)), s.mean(), 0.0
	for _, x := range s {
		squares += (x - mean) * (x - mean)
	}
	student := []float64{12.71, 4.30, 3.18, 2.78, 2.57, 2.45, 2.36, 2.31, 2.26}
	return student[min(len(s)-1, len(student))-1] * math.Sqrt(squares/(n-1)/n)
}

func (s sample) String() string {
	switch len(s) {
	case 0:
		return "-"
	case 1:
		return fmt.Sprintf("%.2f", s[0])
	}
	return fmt.Sprintf("%.2f ± %.2f", s.mean(), s.half())
}

// row is all runs of one way.
type row struct {
	name                                              string
	slowdown, predicted, moves, predictedMoves, kills sample
	ratio                                             sample // to placement, in the same scenario
}

func rows(results []result, work workload, lab calibration) (all []row) {
	for _, w := range ways {
		o := row{name: w.name}
		for _, r := range results {
			if r.Way != w.name {
				continue
			}
			o.slowdown, o.moves, o.kills = append(o.slowdown, r.Slowdown), append(o.moves, r.Moves), append(o.kills, r.Kills)
			if work.predictable(w) {
				slowdown, moves := lab.predict(work.scenario(r.Seed), w)
				o.predicted, o.predictedMoves = append(o.predicted, slowdown), append(o.predictedMoves, moves)
			}
			if i := slices.IndexFunc(results, func(p result) bool { return p.Way == "placement" && p.Seed == r.Seed }); i >= 0 && w.name != "placement" {
				o.ratio = append(o.ratio, r.Slowdown/results[i].Slowdown)
			}
		}
		if len(o.slowdown) > 0 {
			all = append(all, o)
		}
	}
	return all
}

// report prints the results, and reports whether they agree with the simulator.
func report(all []row) bool {
	const format = "%-12s %5v %14v %18v %10v %6v %10v %6v\n"
	fmt.Printf(format, "", "runs", "mean slowdown", "against placement", "simulated", "moves", "simulated", "kills")
	near := true
	for _, o := range all {
		predicted, moves := "-", "-"
		if len(o.predicted) > 0 {
			predicted, moves = fmt.Sprintf("%.2f", o.predicted.mean()), fmt.Sprintf("%.0f", o.predictedMoves.mean())
			near = near && math.Abs(o.slowdown.mean()/o.predicted.mean()-1) <= tolerance
		}
		fmt.Printf(format, o.name, len(o.slowdown), o.slowdown, o.ratio, predicted, math.Round(o.moves.mean()), moves, fmt.Sprintf("%.1f", o.kills.mean()))
	}
	if slices.ContainsFunc(all, func(o row) bool { return len(o.predicted) > 0 }) {
		fmt.Printf("each within %g%% of the simulator: %v\n", 100*tolerance, near)
	}
	return near
}

// draw plots each way's mean slowdown as a bar, with its interval, its runs and the simulator's prediction.
func draw(path string, all []row) error {
	const left, width = 110, 440 // pixels
	most := 0.0
	for _, o := range all {
		most = max(most, slices.Max(o.slowdown), o.slowdown.mean()+o.slowdown.half())
	}
	c, xs := chart.NewSVG(width, chart.Height), chart.NewAxis(0, most, left, left+chart.PanelWidth)
	c.Text(10, 15, 0, "Black: runs and 95 % interval. Red: the simulator")
	chart.Frame(c, left, xs, nil, "mean slowdown on live nodes")
	step := chart.PanelHeight / float64(len(all))
	for i, o := range all {
		y, mean, half := chart.PanelTop+(float64(i)+0.5)*step, o.slowdown.mean(), o.slowdown.half()
		c.Text(left-5, y, 1, o.name)
		c.Line(chart.Blue, 14, left, y, xs.At(mean), y)
		c.Line(chart.Black, 1.5, xs.At(max(mean-half, 0)), y+11, xs.At(mean+half), y+11)
		for _, x := range o.slowdown {
			c.Dot(chart.Black, xs.At(x), y+11, 2.5)
		}
		if len(o.predicted) > 0 {
			x := xs.At(o.predicted.mean())
			c.Line(chart.Red, 2.5, x, y-10, x, y+7)
		}
	}
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	return errors.Join(c.Encode(f), f.Close())
}
