package api

import (
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/patience"
)

// FromPatience returns the value of a field named patience, which is unset if nobody has chosen one.
func FromPatience(c patience.Choice) *durationpb.Duration {
	if c == 0 {
		return nil
	}
	return durationpb.New(c.Or(0))
}

// ToPatience is the reverse of FromPatience.
func ToPatience(d *durationpb.Duration) (patience.Choice, error) {
	if d == nil {
		return 0, nil
	}
	c, err := patience.Parse(d.AsDuration().String())
	if err != nil {
		return 0, errs.E(errs.Invalid, "", "", "invalid patience %w", err)
	}
	return c, nil
}
