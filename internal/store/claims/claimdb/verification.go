package claimdb

import (
	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/base/ids"
)

const tagVerification = 'v'

// Verification says how far a node has verified the block indexes of its replicas.
type Verification struct {
	Began  int64      `cbor:"1,keyasint,omitempty"` // the current or last pass, in Unix seconds
	Done   bool       `cbor:"2,keyasint,omitempty"` // that pass has ended
	Volume ids.Volume `cbor:"3,keyasint,omitempty"` // where it continues
	From   []byte     `cbor:"4,keyasint,omitempty"`

	// Wrong has the volumes whose index lacks a reference. The value says whether a rebuild has begun since.
	Wrong map[ids.Volume]bool `cbor:"5,keyasint,omitempty"`
}

// Verification returns what SaveVerification has stored.
func (d *DB) Verification() (Verification, error) {
	var v Verification
	if err := d.guard(func() error { return d.load([]byte{tagVerification}, &v) }); err != nil {
		return Verification{}, err
	}
	return v, nil
}

// SaveVerification stores v, without a sync.
func (d *DB) SaveVerification(v Verification) error {
	return d.guard(func() error { return d.save([]byte{tagVerification}, v, pebble.NoSync) })
}
