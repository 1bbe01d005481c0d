package alert

import (
	"strings"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/state"
)

// Unseal returns the value of an alert's object with the plain target in place of the ciphertext, for a backup.
func Unseal(master pki.Secret, o state.Object) ([]byte, error) {
	a := alert{Name: o.Name}
	if err := wire.Unmarshal(o.Value, &a.Value); err != nil {
		return nil, err
	}
	t, err := targetOf(&a, master)
	a.Value.Sealed = wire.MustMarshal(t)
	return wire.MustMarshal(a.Value), err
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
