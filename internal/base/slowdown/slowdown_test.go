package slowdown

import "testing"

func TestChooseFactor(t *testing.T) {
	const hardware, qemu = "model name\t: AMD EPYC 7B13\n", "model name\t: QEMU TCG CPU version 2.5+\n"
	for _, c := range []struct {
		setting, cpuinfo string
		want             int
	}{
		{"", hardware, 1}, {"", "", 1}, {"", qemu, emulated}, {"3", hardware, 3}, {"1", qemu, 1},
		{"0", hardware, 1}, {"-2", hardware, 1}, {"slow", qemu, emulated}, {"99999999999", hardware, 1},
	} {
		if got := chooseFactor(c.setting, []byte(c.cpuinfo)); got != c.want {
			t.Errorf("%q on %q: %d, want %d", c.setting, c.cpuinfo, got, c.want)
		}
	}
}
