package servicestate

import (
	"github.com/unum-os/unum/internal/cluster/state"
)

// WithAddress returns the name of the service that has a floating address, or "".
func WithAddress(v state.View, addr string) (string, error) {
	objects, err := v.Objects(state.ServiceObject)
	for _, o := range objects {
		s, err := Decode(o)
		if err != nil { // it gets no floating address either
			continue
		}
		for _, version := range s.Active() {
			if version.Address == addr {
				return o.Name, nil
			}
		}
	}
	return "", err
}
