package vm

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
)

func TestForwardedPortHasAQueue(t *testing.T) {
	r := newRig(t)
	port := netip.MustParseAddrPort(testenv.Address(t)).Port()
	r.machine.Ports = []uint16{port}
	r.start(nil)
	if f := strings.Fields(run(t, "ss", "-Hltn", fmt.Sprint("sport = ", port))); len(f) < 3 || f[2] == "1" {
		t.Errorf("the socket is %q", f)
	}
}
