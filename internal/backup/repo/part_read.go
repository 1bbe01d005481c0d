package repo

import (
	"context"
	"io"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/archive"
)

// minRead is the least that a ranged read asks for, in bytes. It covers a part's table, and the age header of a few keys.
const minRead = 8 << 10

// partReader reads pieces of one stored part, and as much of a damaged one as can be trusted. Its errors of class
// Corrupt concern only the piece.
type partReader struct {
	ctx     context.Context
	repo    *Repository
	keys    Identities
	name    string
	part    part
	framing framing

	window     []byte // the stored bytes that were read last
	windowAt   int64
	sequential int64 // how many bytes have been read in a row; half as many are read ahead
	cipher     *chunkCipher
	plain      []byte // the chunks that were decrypted last
	plainAt    int64
	table      []byte

	// After damage, or for a part that is not compressed, all of it is read once.
	loaded        bool
	damage        error
	frames        map[int]frame
	raw           []byte
	damagedChunks map[int64]bool // of raw
}

// piece returns the frame or chunk that has an offset of the plain part, from that offset on. At the part's end it
// returns io.EOF. A Damage ends at an offset of the part.
func (p *partReader) piece(off int64) ([]byte, error) {
	if p.part.kind == kindRaw {
		return p.rawPiece(off)
	}
	number := int(off) / p.framing.frameSize
	x, err := p.frame(number)
	if err != nil && !errs.Has(err, errs.Corrupt) {
		return nil, err
	} else if err == nil {
		if plain, ok := p.framing.expand(nil, x); ok && off < int64(x.partSize) {
			return plain[int(off)%p.framing.frameSize:], nil
		}
		err = errDamaged(p.name, "it cannot be decompressed")
	}
	if size, unknown := p.size(); unknown == nil && off >= size {
		return nil, io.EOF
	}
	return nil, &archive.Damage{End: int64((number + 1) * p.framing.frameSize), Err: err}
}

// size returns the plain size of a compressed part.
func (p *partReader) size() (int64, error) {
	last := 0
	if !p.loaded && p.readTable() == nil {
		last = len(p.table)/4 - 2
	}
	x, err := p.frame(last)
	for _, other := range p.frames {
		return int64(other.partSize), nil
	}
	return int64(x.partSize), err
}

func (p *partReader) rawPiece(off int64) ([]byte, error) {
	if err := p.load(); err != nil {
		return nil, err
	}
	end := (off/chunkSize + 1) * chunkSize
	switch {
	case p.raw == nil:
		return nil, &archive.Damage{End: p.repo.partSize, Err: p.damage}
	case off >= int64(len(p.raw)):
		return nil, io.EOF
	case p.damagedChunks[off/chunkSize]:
		return nil, &archive.Damage{End: min(end, p.repo.partSize), Err: p.damage}
	}
	return p.raw[off:min(end, int64(len(p.raw)))], nil
}

// frame finds a frame with the table, or else by reading the whole part.
func (p *partReader) frame(number int) (frame, error) {
	if !p.loaded {
		x, err := p.frameByTable(number)
		if !isDamage(err) {
			return x, err
		}
		if err := p.load(); err != nil {
			return x, err
		}
	}
	if x, ok := p.frames[number]; ok {
		return x, nil
	} else if p.damage != nil {
		return x, p.damage
	}
	return frame{}, p.errChecksum()
}

func (p *partReader) errChecksum() error { return errDamaged(p.name, "its checksum does not match") }

func (p *partReader) readTable() error {
	if p.table != nil {
		return nil
	}
	b, err := p.decrypted(0, int64(tableSize(p.framing.frames(int(p.repo.partSize)))))
	if err != nil {
		return err
	}
	if len(b) < tableSize(1) || le.Uint32(b[4:]) < 8 || int(le.Uint32(b[4:])) > len(b)-skippableSize {
		return p.errChecksum()
	}
	p.table = append(p.table, b[skippableSize:][:le.Uint32(b[4:])]...)
	return nil
}

func (p *partReader) frameByTable(number int) (frame, error) {
	if err := p.readTable(); err != nil {
		return frame{}, err
	}
	if 4*(number+2) > len(p.table) {
		return frame{}, p.errChecksum()
	}
	start, end := int64(le.Uint32(p.table[4*number:])), int64(le.Uint32(p.table[4*number+4:]))
	if start >= end || end > p.part.size {
		return frame{}, p.errChecksum()
	}
	b, err := p.decrypted(start, end)
	if err != nil {
		return frame{}, err
	}
	if x, ok := p.framing.parse(b); ok && x.number == number {
		return x, nil
	}
	return frame{}, p.errChecksum()
}

// decrypted returns a range of the compressed part, or less at its end. The caller must check the bytes.
func (p *partReader) decrypted(start, end int64) ([]byte, error) {
	if len(p.keys) == 0 {
		return p.stored(start, end)
	}
	for _, size := range []int64{minRead, maxAgeHeader} {
		if p.cipher == nil {
			beginning, err := p.stored(0, size)
			if err != nil {
				return nil, err
			}
			p.cipher = p.keys.chunkCipher(beginning, p.part.size)
		}
	}
	if p.cipher == nil {
		return nil, p.errChecksum()
	}
	if start < p.plainAt || end > p.plainAt+int64(len(p.plain)) {
		first, last := start/chunkSize, (end-1)/chunkSize
		sealed, err := p.stored(p.cipher.offset(first), p.cipher.offset(last+1))
		if err != nil {
			return nil, err
		}
		p.plain, _ = p.cipher.open(sealed, first, last+1)
		p.plainAt = first * chunkSize
	}
	return clip(p.plain, start-p.plainAt, end-p.plainAt), nil
}

func clip(b []byte, start, end int64) []byte {
	return b[min(start, int64(len(b))):min(end, int64(len(b)))]
}

// stored returns a range of the object, or less at its end.
func (p *partReader) stored(start, end int64) ([]byte, error) {
	end = min(end, p.part.size)
	if windowEnd := p.windowAt + int64(len(p.window)); start < end && (start < p.windowAt || end > windowEnd) {
		var kept []byte
		if start >= p.windowAt && start <= windowEnd {
			kept = p.window[start-p.windowAt:]
		} else {
			p.sequential = 0
		}
		from := start + int64(len(kept))
		more, err := p.getRange(from, min(max(end-from, minRead, p.sequential/2), p.part.size-from))
		if err != nil {
			return nil, err
		}
		p.window, p.windowAt, p.sequential = append(kept[:len(kept):len(kept)], more...), start, p.sequential+int64(len(more))
	} else if start >= end {
		return nil, nil
	}
	return clip(p.window, start-p.windowAt, end-p.windowAt), nil
}

func (p *partReader) getRange(off, size int64) ([]byte, error) {
	data, err := p.repo.store.GetRange(p.ctx, p.name, off, size)
	if p.repo.progress.Advance(len(data)); errs.Has(err, errs.NotFound) {
		err = errMissing(p.name)
	}
	return data, err
}

// readable returns the whole object, with zeros in place of what the disk cannot read.
func (p *partReader) readable() ([]byte, error) {
	data, err := p.getRange(0, p.part.size)
	if !errs.Has(err, errs.IO) {
		return data, err
	}
	data = make([]byte, p.part.size)
	for off := int64(0); off < p.part.size; off += chunkSize {
		b, err := p.getRange(off, min(chunkSize, p.part.size-off))
		if copy(data[off:], b); err != nil && !errs.Has(err, errs.IO) {
			return nil, err
		}
	}
	return data, nil
}

// load reads the whole part, and keeps what can be trusted. Damage is not an error.
func (p *partReader) load() error {
	if p.loaded {
		return nil
	}
	data, err := p.readable()
	if err != nil && !isDamage(err) {
		return err
	}
	if p.loaded, p.window, p.plain, p.damage = true, nil, nil, err; err != nil {
		return nil
	}
	intact := checksum(data) == p.part.sum
	if !intact {
		p.damage = p.errChecksum()
	}
	if len(p.keys) > 0 {
		c := p.keys.chunkCipher(data, p.part.size)
		if c == nil {
			p.damage = errDamaged(p.name, "it cannot be decrypted")
			return nil
		}
		if data, p.damagedChunks = c.open(data[c.start:], 0, c.chunks()); len(p.damagedChunks) > 0 {
			p.damage = p.errChecksum()
		}
	}
	switch {
	case p.part.kind != kindRaw:
		p.frames = p.framing.search(data)
	case intact || len(p.damagedChunks) > 0: // if all chunks are sound despite the checksum, this is another part
		p.raw = data
	}
	return nil
}
