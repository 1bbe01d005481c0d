package block

import (
	"context"
	"encoding/binary"
	"errors"
	"math"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/blockrange"
	"github.com/unum-os/unum/internal/store/segment"
)

// MethodRead reads ranges of blocks. The data of a call has a block's name, an offset and a length for each range. The
// answer has the block's size, the range's blockrange.Sum and the bytes for each. Where the size is sizeAbsent or
// sizeWhole, the rest is zeros. Numbers have 32 bits and are little endian.
const MethodRead = "block.read"

const (
	rangeCallSize   = 40 // bytes of a range in a call
	rangeHeaderSize = 8  // bytes before each range in an answer
	// maxBatchRanges bounds the ranges of one call, which a node reads one after the other.
	maxBatchRanges = 32
	// maxBatchBytes bounds their bytes.
	maxBatchBytes = ids.MaxBlock

	// sizeAbsent stands for a block's size if the node has no good copy.
	sizeAbsent = 0
	// sizeWhole stands for it if the block can only be read whole, because it is compressed or striped.
	sizeWhole = math.MaxUint32
)

// span is a range without a destination.
type span struct {
	name    ids.BlockName
	from, n uint32
}

func encodeSpans(spans []span) []byte {
	b := make([]byte, 0, len(spans)*rangeCallSize)
	for _, s := range spans {
		b = binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint32(append(b, s.name[:]...), s.from), s.n)
	}
	return b
}

func decodeSpans(b []byte) (spans []span, err error) {
	if len(b)%rangeCallSize != 0 || len(b) > maxBatchRanges*rangeCallSize {
		return nil, errs.E(errs.Invalid, "read blocks", "", "a list of ranges has %d bytes", len(b))
	}
	var total uint64
	for e := range slices.Chunk(b, rangeCallSize) {
		s := span{ids.BlockName(e), binary.LittleEndian.Uint32(e[32:]), binary.LittleEndian.Uint32(e[36:])}
		if total += uint64(s.n); total > maxBatchBytes || uint64(s.from)+uint64(s.n) > ids.MaxBlock {
			return nil, errs.E(errs.Invalid, "read block", short(s.name), "%d bytes from %d exceed the limit", s.n, s.from)
		}
		spans = append(spans, s)
	}
	return spans, nil
}

// rangeAnswer is the part of an answer that concerns one range.
type rangeAnswer []byte

func answerSize(spans []span) (n int) {
	for _, s := range spans {
		n += rangeHeaderSize + int(s.n)
	}
	return n
}

// nextAnswer splits the answer for s off the answers to a call.
func nextAnswer(b []byte, s span) (a rangeAnswer, rest []byte) {
	return b[:rangeHeaderSize+s.n], b[rangeHeaderSize+s.n:]
}

func (a rangeAnswer) size() uint32        { return binary.LittleEndian.Uint32(a) }
func (a rangeAnswer) setSize(size uint32) { binary.LittleEndian.PutUint32(a, size) }
func (a rangeAnswer) sum() uint32         { return binary.LittleEndian.Uint32(a[4:]) }
func (a rangeAnswer) data() []byte        { return a[rangeHeaderSize:] }
func (a rangeAnswer) served() bool        { return a.size() != sizeAbsent && a.size() != sizeWhole }

// serveRead sends only the requested bytes, with a checksum of their own. Whole pages with their stored checksums would
// double the traffic of an unaligned read.
func (sv *server) serveRead(ctx context.Context, _ ids.Node, _, data []byte) (any, []byte, error) {
	spans, err := decodeSpans(data)
	if err != nil {
		return nil, nil, err
	}
	out := make([]byte, answerSize(spans))
	rest := out
	for _, s := range spans {
		if ctx.Err() != nil { // each range may cost a whole block
			return nil, nil, gaveUp(ctx, "read block", s.name)
		}
		var a rangeAnswer
		a, rest = nextAnswer(rest, s)
		if a.setSize(sv.local.readRange(&blockrange.Range{Name: s.name, From: s.from, Dst: a.data()})); a.served() {
			binary.LittleEndian.PutUint32(a[4:], blockrange.Sum(s.name, int(s.from), a.data()))
		} else {
			clear(a.data())
		}
	}
	return nil, out, nil
}

// readRange fills a range from the local copy and returns the block's size, or else sizeAbsent or sizeWhole. Where the
// page checksums are missing or do not match, the block's hash decides. A damaged copy is then replaced.
func (ls *localStore) readRange(r *blockrange.Range) (size uint32) {
	n, err := ls.cfg.Local.ReadRange(r.Name, int(r.From), r.Dst)
	switch {
	case err == nil:
		return uint32(n)
	case errors.Is(err, segment.ErrPacked) || errs.Has(err, errs.Invalid):
		return sizeWhole
	case errs.Has(err, errs.NotFound):
		for _, k := range ls.cfg.Local.Kinds() {
			if ls.cfg.Local.Has(k.Name(r.Name)) {
				return sizeWhole
			}
		}
		return sizeAbsent
	}
	buf := blockrange.NewBuffer(ids.MaxBlock)
	defer buf.Release()
	data, err := ls.readCopy(r.Name, (*[ids.MaxBlock]byte)(buf.Bytes))
	if err != nil {
		return sizeAbsent
	}
	damaged, err := ls.cfg.Local.RestoreTable(r.Name, data)
	if damaged {
		ls.ledger.badLocal.Add(1)
	}
	if err != nil {
		ls.log.Warn("cannot rewrite a block's page checksums", "block", short(r.Name), "err", err)
	}
	if r.Fill(data) != nil {
		return sizeWhole
	}
	return uint32(len(data))
}
