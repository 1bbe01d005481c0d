package fusefs

import (
	"encoding/binary"
	"testing"
)

func TestFeaturesFollowTheFlags(t *testing.T) {
	for _, c := range []struct {
		kernel string
		words  []uint32 // major, minor, read-ahead, flags, and perhaps more flags
		want   Features
	}{
		{"5.15", []uint32{7, 34, 0, 0x33fffffb}, Features{CopiesPages: true, StalePages: true}},
		{"6.1 without backports", []uint32{7, 37, 0, 0x73fffffb, 0x1}, Features{CopiesPages: true, StalePages: true}},
		{"Debian's 6.1", []uint32{7, 38, 0, 0x73fffffb, 0x9}, Features{ExpiresNames: true, CopiesPages: true, StalePages: true}},
		{"6.12", []uint32{7, 41, 0, 0x73fffffb, 0x1fd}, Features{ExpiresNames: true, MapsDirect: true, Passthrough: true, Resends: true, CopiesPages: true, StalePages: true}},
		{"a new version without the flags", []uint32{7, 46, 0, 0x33fffffb, 0x1fd}, Features{}},
	} {
		init := make([]byte, inHeaderSize)
		for _, w := range c.words {
			init = binary.NativeEndian.AppendUint32(init, w)
		}
		if got := featuresOf(init); got != c.want {
			t.Errorf("%s: %+v, want %+v", c.kernel, got, c.want)
		}
	}
}

func TestProbeAgreesWithAMount(t *testing.T) {
	m, _ := up(t, newMemTree(), nil)
	if got, err := Probe(); err != nil || got != m.features() {
		t.Errorf("the probe found %+v, %v; the mount has %+v", got, err, m.features())
	}
}
