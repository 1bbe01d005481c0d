package main

import (
	"fmt"
	"io"
	"slices"
	"text/tabwriter"
)

// row is a line of the table. Without an amount it shows the time taken, else how
// much of the amount was done in a second.
type row struct {
	key, title string
	amount     float64
	unit       string
	least      float64 // the speed, ext4 being 1
	most       float64 // seconds, where there is nothing to compare with
	goal       string  // what most means
}

var rows = []row{
	{key: "stat", title: "stat 5,000 files, again within a second", amount: files, unit: "/s", least: 0.7},
	{key: "list", title: "`ls -lR` of them, again within a second", least: 0.7},
	{key: "status", title: "`git status` of 4,000 files, again within a second", least: 0.7},
	{key: "stat-rested", title: "stat 5,000 files, after ten seconds of rest", amount: files, unit: "/s", least: 0.2},
	{key: "list-rested", title: "`ls -lR` of them, after ten seconds of rest", least: 0.2},
	{key: "status-rested", title: "`git status`, after ten seconds of rest", least: 0.2},
	{key: "read", title: "open and read 4 KiB, warm", amount: files, unit: "/s", least: 0.2},
	{key: "create", title: "create and write 5,000 files of 1 KiB", amount: files, unit: "/s", least: 0.25},
	{key: "rename", title: "rename them", amount: files, unit: "/s", least: 0.25},
	{key: "delete", title: "delete them", amount: files, unit: "/s", least: 0.25},
	{key: "copy", title: "`cp -r` of a source tree, 4,000 files", least: 0.25},
	{key: "tar", title: "`tar x` of it", least: 0.25},
	{key: "clone", title: "`git clone` of it", least: 0.25},
	{key: "commit", title: "`git add` and `commit` of it", least: 0.25},
	{key: "synced", title: "4 KiB written in place and synced, one after the other", amount: syncedWrites, unit: "/s", least: 0.15},
	{key: "sqlite", title: "sqlite, transactions of one row", amount: transactions, unit: "/s", least: 0.15},
	{key: "write", title: "write 512 MiB in sequence, fsync", amount: largeMiB * 1.048576, unit: " MB/s", least: 0.12},
	{key: "read-large", title: "read 512 MiB, warm", amount: largeMiB * 1.048576, unit: " MB/s", least: 0.5},
	{key: "read-cold", title: "read them, all caches dropped", amount: largeMiB * 1.048576, unit: " MB/s", least: 0.4},
	{key: "together", title: "three nodes create in one directory, together", amount: 1, unit: "/s", most: 1. / 1000, goal: "1,000/s"},
	{key: "seen", title: "closed on n1, then read on n2", most: 0.003, goal: "at most 3 ms"},
}

// show is what the table says of a time.
func (r row) show(seconds float64) string {
	if r.amount > 0 {
		rate := int(r.amount/seconds + 0.5)
		if rate < 1000 {
			return fmt.Sprint(rate, r.unit)
		}
		return fmt.Sprintf("%d,%03d%s", rate/1000, rate%1000, r.unit)
	}
	if seconds < 0.01 {
		return fmt.Sprintf("%.1f ms", seconds*1000)
	}
	if seconds < 1 {
		return fmt.Sprintf("%.0f ms", seconds*1000)
	}
	return fmt.Sprintf("%.2f s", seconds)
}

// readTimes reads the lines that the other calls printed, by workload and side.
func readTimes(from io.Reader) (map[[2]string][]float64, error) {
	times := map[[2]string][]float64{}
	for {
		var key, side string
		var seconds float64
		if _, err := fmt.Fscanln(from, &key, &side, &seconds); err == io.EOF {
			return times, nil
		} else if err != nil {
			return nil, err
		}
		times[[2]string{key, side}] = append(times[[2]string{key, side}], seconds)
	}
}

// table makes it from those lines.
func table(from io.Reader, to io.Writer) error {
	times, err := readTimes(from)
	if err != nil {
		return err
	}
	w := tabwriter.NewWriter(to, 0, 0, 1, ' ', 0)
	fmt.Fprint(w, "| workload\t| ext4\t| /unum\t| speed\t| FUSE at best\t| at least\t| \t|\n|---\t|---\t|---\t|---\t|---\t|---\t|---\t|\n")
	for _, r := range rows {
		ext4, unum := median(times[[2]string{r.key, "ext4"}]), median(times[[2]string{r.key, "unum"}])
		first, second, speed, goal, mark := "", "", "", r.goal, ""
		if unum > 0 {
			second = r.show(unum)
		}
		if ext4 > 0 {
			first = r.show(ext4)
		}
		best := ""
		if floor := median(times[[2]string{r.key, "floor"}]); floor > 0 {
			best = fmt.Sprintf("%.2f", ext4/floor)
		}
		if r.least > 0 {
			goal = fmt.Sprint(r.least)
		}
		switch {
		case unum == 0 || r.least > 0 && ext4 == 0:
			mark = "not measured"
		case r.least > 0:
			speed = fmt.Sprintf("%.2f", ext4/unum)
			if ext4/unum < r.least {
				mark = "missed"
			}
		case unum > r.most:
			mark = "missed"
		}
		fmt.Fprintf(w, "| %s\t| %s\t| %s\t| %s\t| %s\t| %s\t| %s\t|\n", r.title, first, second, speed, best, goal, mark)
	}
	return w.Flush()
}

// median is 0 of nothing.
func median(times []float64) float64 {
	if len(times) == 0 {
		return 0
	}
	slices.Sort(times)
	return times[len(times)/2]
}
