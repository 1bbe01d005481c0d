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
	runs := flag.Uint64("runs", 3, "number of workloads; each takes about 90 s for each way")
	scale := flag.Float64("scale", 1, "multiply the jobs' lengths and the times between them")
	names := flag.String("ways", "round-robin,e-pvm,mosix,e-mosix,slurm,placement,migration", "ways to compare")
	keep := flag.String("results", "", "keep the results in this `file`, and play only what it lacks")
	plot := flag.String("plot", "", "draw the results into this SVG `file`")
	cpu := flag.Duration("burn", 0, "be a job that uses so much CPU time")
	data := flag.Uint64("fill", 0, "with -burn, fill so many `bytes`")
	flag.Parse()
	if *cpu > 0 {
		burn(*cpu, *data)
		return
	}
	var chosen []way
	for name := range strings.SplitSeq(*names, ",") {
		i := slices.IndexFunc(ways, func(w way) bool { return w.name == name })
		if i < 0 {
			log.Fatalf("unknown way %q", name)
		}
		chosen = append(chosen, ways[i])
	}
	fmt.Printf("%d jobs of %g to %g CPU seconds in %g s, on nodes of %v CPUs\n", jobs, *scale*shortest, *scale*longest, *scale*window, speeds)
	if *name == "" {
		for run := range *runs {
			for _, w := range chosen {
				if w.policy != "" {
					slowdown, moves := calibration{speeds: speeds}.predict(workload(*seed+run, *scale), w)
					fmt.Printf("seed %d, %s: predicted %.2f with %.0f moves\n", *seed+run, w.name, slowdown, moves)
				}
			}
		}
		return
	}
	c, results := openCluster(*unum, *name), readResults(*keep, *scale)
	lab := c.calibrate()
	fmt.Printf("a job alone gets %.3f CPUs, and a migration takes %.2f s\n", lab.speeds, lab.overhead)
	for run := range *runs {
		for _, w := range chosen {
			r := result{Way: w.name, Seed: *seed + run, Scale: *scale}
			if slices.ContainsFunc(results, func(o result) bool { return o.Way == r.Way && o.Seed == r.Seed }) {
				continue
			}
			r.Slowdown, r.Moves = c.play(workload(r.Seed, r.Scale), w)
			fmt.Printf("seed %d, %s: %.2f with %.0f moves\n", r.Seed, r.Way, r.Slowdown, r.Moves)
			results = append(results, r)
			r.appendTo(*keep)
		}
	}
	all := rows(results, lab)
	if *plot != "" {
		must(0, draw(*plot, all))
	}
	if !report(all) {
		os.Exit(1)
	}
}
