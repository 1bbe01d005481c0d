package alert

import (
	"strings"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/state"
)

// Unseal returns the value of an alert's object with the plain target in place of the ciphertext, for a backup.
func Unseal(master pki.Secret, o state.Object) ([]byte, error) {
	r := record{name: strings.TrimPrefix(o.Name, prefix)}
	if err := wire.Unmarshal(o.Value, &r); err != nil {
		return nil, err
	}
	t, err := r.target(master)
	r.Sealed = wire.MustMarshal(t)
	return wire.MustMarshal(r), err
}

// Seal reverses Unseal. The alert sends the events that follow seq.
func Seal(master pki.Secret, o state.Object, seq uint64) ([]byte, error) {
	var r record
	var t target
	if err := wire.Unmarshal(o.Value, &r); err != nil {
		return nil, err
	}
	if err := wire.Unmarshal(r.Sealed, &t); err != nil {
		return nil, err
	}
	r.Sealed, r.Seq, r.Sent, r.Problem = t.seal(master, strings.TrimPrefix(o.Name, prefix)), seq, 0, ""
	return wire.MustMarshal(r), t.check()
}
