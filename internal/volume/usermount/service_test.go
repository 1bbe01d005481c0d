package usermount

import (
	"testing"

	"github.com/unum-os/unum/internal/member/datadir/recordtest"
)

func FuzzOwnerRecord(f *testing.F) {
	recordtest.Fuzz(f, "testdata/owner-v1", ownerRecord{Account: 1000, Proof: []byte("proof")})
}
