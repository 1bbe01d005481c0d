package offline

import (
	"slices"
	"testing"
	"time"
)

func TestWeakLinkSetting(t *testing.T) {
	for setting, want := range map[time.Duration]quality{0: strong, 100 * time.Millisecond: weak, time.Second: strong} {
		l := newLink(setting)
		for range lossSamples {
			l.sample(l.heard.Add(probeEvery), 300*time.Millisecond)
		}
		if got := l.quality(l.heard); got != want {
			t.Errorf("%v: quality %d, want %d", setting, got, want)
		}
	}
}

func TestLinkQuality(t *testing.T) {
	const silence = -1
	for name, c := range map[string]struct {
		ms   []int
		want quality
	}{
		"LAN":              {[]int{1, 1, 1}, strong},
		"busy machine":     {[]int{1, 90, 300, 90, 90, 1, 90, 250}, strong},
		"far away":         {[]int{100, 100, 100, 100, 100}, weak},
		"at the threshold": {[]int{31, 31, 31, 31, 31, 29}, weak},
		"lossy":            {slices.Repeat([]int{1, 1, 1, 210}, 4), weak},
		"near again":       {[]int{100, 100, 100, 100, 100, 1}, strong},
		"cut":              {[]int{1, silence}, down},
		"back on a LAN":    {[]int{300, 300, 300, 300, silence, 1}, strong},
		"back far away":    {[]int{1, silence, 100}, weak},
	} {
		l := newLink(30 * time.Millisecond)
		now := l.heard
		for _, ms := range c.ms {
			if ms == silence {
				now = now.Add(downAfter)
				continue
			}
			now = now.Add(probeEvery)
			l.sample(now, time.Duration(ms)*time.Millisecond)
		}
		if got := l.quality(now); got != c.want {
			t.Errorf("%s: quality %d, want %d", name, got, c.want)
		}
	}
}
