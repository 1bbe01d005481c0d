// Package erasure turns a block into Reed-Solomon shards and back. It does no I/O.
//
// # Terms
//
//   - The payload is a block, compressed if its Form asks for that and it pays.
//   - The payload's K equal parts are the values of a polynomial over GF(2^8) at 0 to K-1. The shard of row r
//     is its value at r, so any K of the 256 rows restore the payload.
//   - A stripe is the K+M shards of a block that the cluster stores. Each node has a fixed row.
//
// # Invariants
//
//   - A shard's bytes depend only on the payload and the row: TestGolden.
//   - Parse accepts only an intact shard of the given block: FuzzParse.
//
// # Failure
//
// Damage is an error of class Corrupt. The caller verifies a decoded block against its name.
package erasure

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

const (
	// MaxK bounds the data shards. Every read asks that many nodes.
	MaxK = 16
	// MaxM bounds the parity shards. New data needs M+1 copies, and five is the most.
	MaxM = 4
)

// Layout says that a block has K+M shards, of which any K restore it. The zero value means copies.
type Layout struct {
	K int `cbor:"1,keyasint" json:"k"`
	M int `cbor:"2,keyasint" json:"m"`
}

// ParseLayout reads K+M or "none". Its errors have class Invalid.
func ParseLayout(text string) (Layout, error) {
	if text == "none" {
		return Layout{}, nil
	}
	before, after, _ := strings.Cut(text, "+")
	k, errK := strconv.ParseUint(before, 10, 8)
	m, errM := strconv.ParseUint(after, 10, 8)
	if l := (Layout{int(k), int(m)}); errK == nil && errM == nil && l.Valid() {
		return l, nil
	}
	return Layout{}, errs.E(errs.Invalid, "", "", "want K+M such as 4+2, with K from 2 to %d and M from 1 to %d", MaxK, MaxM)
}

// Valid reports whether l describes stripes that this package supports.
func (l Layout) Valid() bool { return l.K >= 2 && l.K <= MaxK && l.M >= 1 && l.M <= MaxM }

// Width returns the number of shards.
func (l Layout) Width() int { return l.K + l.M }

// DependsOnShards reports whether a block with an incomplete stripe is degraded, as opposed to unconverted.
// A stray copy does not make up for a missing shard.
func (l Layout) DependsOnShards(copies, shards int) bool {
	return copies == 0 || copies <= l.M && shards >= l.K
}

// String returns what ParseLayout reads.
func (l Layout) String() string {
	if l == (Layout{}) {
		return "none"
	}
	return fmt.Sprintf("%d+%d", l.K, l.M)
}

// Form is what shards must have in common to be combined: K, and whether compression was tried. Zero means a copy.
type Form byte

const compressing Form = 0x80

// Form returns the form of a valid layout's shards.
func (l Layout) Form(compress bool) Form {
	if compress {
		return Form(l.K) | compressing
	}
	return Form(l.K)
}

// K returns how many shards restore a block.
func (f Form) K() int { return int(f &^ compressing) }

// Compresses reports whether payloads are compressed where that pays.
func (f Form) Compresses() bool { return f&compressing != 0 }

// Row returns a node's row. Nodes whose IDs differ by a multiple of 256 cannot share a stripe.
func Row(n ids.Node) byte { return byte(n - 1) }

// Kind identifies one piece of a block. The zero value is a copy.
type Kind struct {
	Form Form
	Row  byte
}

// HashBytes is how many leading bytes of every store name are evenly distributed.
const HashBytes = 24

const nameMark = "\xffshard"

// Name returns the name under which a store keeps this piece of a block.
func (k Kind) Name(block ids.BlockName) [32]byte {
	if k.Form == 0 {
		return block
	}
	for i := 0; i < HashBytes; i += 2 { // so that a filter over these bytes tells the pieces apart
		block[i] ^= byte(k.Form)
		block[i+1] ^= k.Row
	}
	copy(block[HashBytes:], nameMark)
	block[30], block[31] = byte(k.Form), k.Row
	return block
}

// KindOf returns the kind of piece that a store name denotes. One block name in 2^48 looks like a shard's.
func KindOf(name [32]byte) Kind {
	if string(name[HashBytes:30]) != nameMark || name[30] == 0 {
		return Kind{}
	}
	return Kind{Form(name[30]), name[31]}
}
