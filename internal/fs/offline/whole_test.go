package offline

import (
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
)

func TestAllowance(t *testing.T) {
	var a allowance
	from := clock.Now()
	to := from.Add(2 * time.Second)
	a.spend(from, to)
	a.spend(from, to) // a concurrent change
	for after, want := range map[time.Duration]time.Duration{0: 3 * time.Second, 10 * time.Second: 4 * time.Second, time.Hour: writerWait} {
		if got := a.left(to.Add(after)); got != want {
			t.Errorf("%v later, %v are left; want %v", after, got, want)
		}
	}
}
