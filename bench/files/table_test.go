package main

import (
	"fmt"
	"math"
	"strings"
	"testing"
)

func TestTable(t *testing.T) {
	var out strings.Builder
	err := table(strings.NewReader(`synced unum 0.2
synced unum 9
synced unum 0.4
synced moosefs 0.1
synced gluster 0.2
sqlite unum 1
sqlite moosefs 2
read-fresh unum 1
read-fresh moosefs 2
read-fresh gluster 3
requests unum 0
memory unum 301
`), &out)
	if err != nil {
		t.Fatal(err)
	}
	if rows := strings.Count(out.String(), "\n") - 2; rows != 5 {
		t.Errorf("%d rows for 5 workloads", rows)
	}
	for _, want := range []string{
		"|Write 4 KiB and sync|||500 µs|1 ms||2 ms||**0.50 of GlusterFS (1.5)**|1 ms to 45 ms|",
		"|SQLite transaction of one row|||20 ms|||10 ms||not measured|",
		"|2.00 of the faster rival (1.5)|",
		"|0.00||(at most 0.01)|",
		"|301 MiB||**(at most 300 MiB)**|",
	} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("no %q in\n%s", want, out.String())
		}
	}
}

func TestLargestSince(t *testing.T) {
	page := func(small, large, all int) []byte {
		return fmt.Appendf(nil, "h_bucket{le=\"1024\"} %d\nh_bucket{le=\"4.194304e+06\"} %d\nh_bucket{le=\"+Inf\"} %d\n", small, large, all)
	}
	for want, after := range map[float64][]byte{1024: page(3, 4, 5), 4 << 20: page(2, 4, 5), math.Inf(1): page(2, 3, 5)} {
		if got := largestSince(page(1, 2, 3), after, "h"); got != want {
			t.Errorf("got %v, want %v from\n%s", got, want, after)
		}
	}
	if got := largestSince(nil, nil, "h"); !math.IsInf(got, 1) {
		t.Errorf("got %v without a histogram", got)
	}
}
