// Command slowdown is the part of bench/slowdown/run that plays workloads in the simulator and on a lab.
// Without -lab it only prints the predictions.
package main

import (
	"flag"
	"fmt"
	"log"
	"os"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/sched/policy"
)

// way is a way of scheduling.
type way struct {
	name   string
	policy policy.Policy // empty: Slurm, of which there is no prediction
	moves  bool
}

var ways = []way{{"round-robin", policy.RoundRobin, false}, {"e-pvm", policy.EPVM, false}, {"mosix", policy.Mosix, true},
	{"e-mosix", policy.EMosix, true}, {"slurm", "", false}, {"placement", policy.Unum, false}, {"migration", policy.Unum, true}}

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}

func main() {
	unum := flag.String("unum", "", "path of the unum program")
	name := flag.String("lab", "", "name of a fresh lab of three nodes")
	seed := flag.Uint64("seed", 1, "seed of the first workload")
	kind := flag.String("workload", "short", "short; long, with jobs ten times as long; or memory, with long jobs that exhaust the nodes' memory")
	runs := flag.Uint64("runs", 3, "number of scenarios; for each way, a short one takes about 90 s and the others 15 minutes")
	scale := flag.Float64("scale", 1, "multiply the workload's job lengths and the times between them")
	names := flag.String("ways", "round-robin,e-pvm,mosix,e-mosix,slurm,placement,migration", "ways to compare")
	overhead := flag.Float64("overhead", 0.6, "without -lab, the `seconds` that a migration takes besides copying memory")
	keep := flag.String("results", "", "keep the results in this `file`, and play only what it lacks")
	plot := flag.String("plot", "", "draw the results into this SVG `file`")
	cpu := flag.Duration("burn", 0, "be a job that uses so much CPU time")
	data := flag.Uint64("fill", 0, "with -burn, fill so many `bytes`")
	grow := flag.Bool("grow", false, "with -fill, take half of the time for it")
	flag.Parse()
	if *cpu > 0 {
		burn(*cpu, *data, *grow)
		return
	}
	i := slices.IndexFunc(workloads, func(w workload) bool { return w.name == *kind })
	if i < 0 {
		log.Fatalf("unknown workload %q", *kind)
	}
	work := workloads[i]
	work.scale *= *scale
	var chosen []way
	for name := range strings.SplitSeq(*names, ",") {
		i := slices.IndexFunc(ways, func(w way) bool { return w.name == name })
		if i < 0 {
			log.Fatalf("unknown way %q", name)
		}
		chosen = append(chosen, ways[i])
	}
	fmt.Printf("%d jobs of %.4g to %.4g CPU seconds and %d to %d MiB in %.4g s, on nodes of %v CPUs\n",
		jobs, work.scale*shortest, work.scale*longest, work.smallest>>20, work.largest>>20, work.scale*window, speeds)
	if *name == "" {
		var results []result
		for run := range *runs {
			for _, w := range slices.DeleteFunc(slices.Clone(chosen), func(w way) bool { return !work.predictable(w) }) {
				r := result{Way: w.name, Seed: *seed + run}
				r.Slowdown, r.Moves = calibration{speeds, *overhead}.predict(work.scenario(r.Seed), w)
				results = append(results, r)
			}
		}
		if len(results) == 0 {
			log.Fatal("the simulator does not model this; try unum sim --preset memory")
		}
		fmt.Println("all figures are simulated")
		report(rows(results, work, calibration{speeds, *overhead}))
		return
	}
	c, results := openCluster(*unum, *name, work), readResults(*keep, work)
	lab := c.calibrate()
	fmt.Printf("a job alone gets %.3f CPUs, and a migration takes %.2f s\n", lab.speeds, lab.overhead)
	for run := range *runs {
		for _, w := range chosen {
			if slices.ContainsFunc(results, func(o result) bool { return o.Way == w.name && o.Seed == *seed+run }) {
				continue
			}
			r := c.play(*seed+run, w)
			fmt.Printf("seed %d, %s: %.2f with %.0f moves and %.0f kills\n", r.Seed, r.Way, r.Slowdown, r.Moves, r.Kills)
			results = append(results, r)
			r.appendTo(*keep)
		}
	}
	all := rows(results, work, lab)
	if *plot != "" {
		must(0, draw(*plot, all))
	}
	if !report(all) {
		os.Exit(1)
	}
}
