package proc

import (
	"testing"

	"github.com/unum-os/unum/internal/errs"
	"github.com/unum-os/unum/internal/proc/pages"
)

func TestChooseMethod(t *testing.T) {
	const mib = 1 << 20
	of := func(own, copies int64, readable bool) memory {
		return memory{pages.Usage{Own: own * mib, Copies: copies * mib}, (own + copies) * mib, readable}
	}
	for name, c := range map[string]struct {
		asked, want Method
		memory
	}{
		"small":                      {"", Straight, of(8, 0, true)},
		"large":                      {"", Lazy, of(500, 10, true)},
		"forked":                     {"", Straight, of(500, 3500, true)},
		"forked, lazy on request":    {Lazy, Lazy, of(500, 3500, true)},
		"forked, no room for images": {"", Lazy, of(2000, 2000, true)},
		"closed pages":               {"", Straight, of(500, 0, false)},
		"closed pages, lazy asked":   {Lazy, Straight, of(8, 0, false)},
	} {
		if got, why := choose(c.asked, c.memory, 1000*mib, true); got != c.want {
			t.Errorf("%s: %s, because %s", name, got, why)
		}
	}
}

func TestImagesNeedFreeMemory(t *testing.T) {
	m := new(Manager)
	if err := m.roomFor(1<<50, "it"); !errs.Has(err, errs.NoSpace) {
		t.Error(err)
	}
	if err := m.roomFor(2*lazyFrom, "it"); err != nil {
		t.Error(err)
	}
}
