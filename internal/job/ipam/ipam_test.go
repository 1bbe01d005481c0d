package ipam

import (
	"fmt"
	"testing"

	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
)

func TestParsePool(t *testing.T) {
	pool, err := ParsePool("192.0.2.9, 192.0.2.20 - 192.0.2.21\r\n")
	if got := fmt.Sprint(pool, err); got != "[192.0.2.9 192.0.2.20 192.0.2.21] <nil>" {
		t.Error(got)
	}
	for _, bad := range []string{"", "192.0.2.9,", "192.0.2.9-20", "192.0.2.9-192.0.2.8", "192.0.2.0/24", "2001:db8::1", "127.0.0.1", "10.0.0.1-10.1.0.1"} {
		if _, err := ParsePool(bad); err == nil {
			t.Errorf("%q is accepted", bad)
		}
	}
}

func FuzzParsePool(f *testing.F) {
	f.Add("192.0.2.9,255.255.255.250-255.255.255.254")
	f.Fuzz(func(t *testing.T, text string) {
		if pool, err := ParsePool(text); err == nil && (len(pool) == 0 || len(pool) > maxPool) {
			t.Errorf("%d addresses", len(pool))
		}
	})
}

func TestFormatsAreGolden(t *testing.T) {
	for want, value := range map[string]any{
		"a301070262766d0309":     record{Holder: Holder{7, "vm"}, Time: 9},
		"a401020261610341020405": jobstate.Network{Mode: jobstate.LANNetwork, Address: "a", MAC: []byte{2}, Claim: 5},
	} {
		if got := fmt.Sprintf("%x", wire.MustMarshal(value)); got != want {
			t.Errorf("%T is %s, want %s", value, got, want)
		}
	}
}
