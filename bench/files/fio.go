package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// fioResult is what one run of fio has done, in all its jobs.
type fioResult struct {
	operations, bytes, seconds float64
	medianSync, worstSync      float64  // seconds
	work                       counters // of all nodes meanwhile
}

// each returns the time for one operation.
func (r fioResult) each() float64 { return r.seconds / r.operations }

// fioCommand returns the command for a job in the benchmark's directory. The contents are never equal, because Unum
// would store them once.
func (c *cluster) fioCommand(name, options string) []string {
	return slices.Concat([]string{"fio", "--output-format=json", "--name=" + name, "--directory=" + c.dir, "--ioengine=psync",
		"--group_reporting", "--randrepeat=0", "--refill_buffers", "--fallocate=none", "--invalidate=0"}, strings.Fields(options))
}

// fio runs a job in a node. Jobs with the same name use the same files.
func (c *cluster) fio(n node, name, options string) fioResult {
	before := c.count(c.nodes...)
	out := c.on(n, c.fioCommand(name, options)...)
	r, err := parseFio(out)
	c.check(err)
	r.work = c.count(c.nodes...).since(before)
	return r
}

func parseFio(out []byte) (r fioResult, err error) {
	type direction struct {
		Operations float64 `json:"total_ios"`
		Bytes      float64 `json:"io_bytes"`
		Millis     float64 `json:"runtime"`
	}
	var report struct {
		Jobs []struct {
			Read, Write direction
			Sync        struct {
				Nanos struct {
					Max        float64
					Percentile map[string]float64
				} `json:"lat_ns"`
			}
		}
	}
	if err := json.Unmarshal(out, &report); err != nil || len(report.Jobs) != 1 {
		return r, errors.Join(err, fmt.Errorf("fio's report is not that of one group: %.200s", out))
	}
	job := report.Jobs[0]
	done := job.Write
	if done.Operations == 0 {
		done = job.Read
	}
	if done.Operations == 0 {
		return r, errors.New("fio has done nothing")
	}
	return fioResult{operations: done.Operations, bytes: done.Bytes, seconds: done.Millis / 1e3,
		medianSync: job.Sync.Nanos.Percentile["50.000000"] / 1e9, worstSync: job.Sync.Nanos.Max / 1e9}, nil
}
