package cli

import (
	"fmt"
	"os"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/internal/store/erasure"
)

// optionalLayout is the flag --ec.
type optionalLayout struct{ text *string } // nil: the flag was not given

func (l *optionalLayout) String() string { return "" }
func (l *optionalLayout) Type() string   { return "K+M|none" }

func (l *optionalLayout) Set(text string) error {
	l.text = &text
	_, err := erasure.ParseLayout(text)
	return err
}

// redundancy is the column COPIES.
func redundancy(v view.VolumeJSON) string {
	switch {
	case v.EC == nil:
		return fmt.Sprint(v.Copies)
	case v.EC.Converted < 100:
		return fmt.Sprintf("%d+%d (%d%%)", v.EC.Data, v.EC.Parity, v.EC.Converted)
	}
	return fmt.Sprintf("%d+%d", v.EC.Data, v.EC.Parity)
}

// worthCopies returns the number of copies that survive as many losses as the volume does, given the possible holders.
func worthCopies(v view.VolumeJSON, holders int) int {
	if v.EC == nil {
		return int(v.Copies)
	}
	return min(int(v.EC.Parity), holders-int(v.EC.Data)) + 1
}

// sayStripes says what a request means for an erasure-coded volume. It fails if the daemon has ignored --ec.
func sayStripes(req *api.SetVolumeRequest, v *api.Volume) error {
	switch s := v.Stripes; {
	case s == nil && req.Ec != nil && *req.Ec != "none":
		return errs.E(errs.NotSupported, "set volume", v.Name, "the running daemon has no erasure coding").WithRemedy("restart it with this version of unum")
	case s == nil:
	case req.Ec != nil:
		fmt.Fprintf(os.Stderr, "unum: volume %s is converted to %d+%d in the background; unum df shows the progress\n", v.Name, s.Data, s.Parity)
		if s.Parity+1 < v.Copies {
			fmt.Fprintf(os.Stderr, "unum: its content then survives %s, where %d copies survive %d\n", many(int(s.Parity), "lost node", "lost nodes"), v.Copies, v.Copies-1)
		}
	case req.Copies != nil:
		fmt.Fprintf(os.Stderr, "unum: volume %s is erasure coded and keeps %d copies only of new data; --ec none goes back to copies\n", v.Name, v.Copies)
	}
	return nil
}
