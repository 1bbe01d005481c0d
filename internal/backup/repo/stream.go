package repo

import (
	"context"
	"errors"
	"io"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/archive"
)

// stream reads the data or the file index of an archive at any offset. It implements archive.IndexReader.
type stream struct {
	ctx   context.Context
	repo  *Repository
	keys  Identities
	dir   string
	parts []part // by number; one without a checksum is missing
	cache *streamCache

	sealed bool // the archive's seal has confirmed the parts
}

// streamCache is what a stream has read last. The streams of a chain share one, so that a long chain needs no more
// memory than a short one.
type streamCache struct {
	owner          *stream
	number         int
	original, copy *partReader
	piece          []byte
	pieceAt        int64
}

// open returns the readers of a part and of its copy, which only a file index has.
func (s *stream) open(number int) []*partReader {
	c := s.cache
	if c.owner != s || c.number != number {
		p, previous := s.parts[number], ""
		if number > 0 {
			previous = s.parts[number-1].tag
		}
		next := streamCache{owner: s, number: number}
		next.original = &partReader{ctx: s.ctx, repo: s.repo, keys: s.keys, name: s.dir + p.String(), part: p, framing: s.repo.framing(s.dir, p, previous)}
		if p.kind == kindFileIndex {
			next.copy = new(*next.original)
			next.copy.name += copySuffix
		}
		if c.owner == s && c.number+1 == number {
			next.original.sequential = c.original.sequential
		}
		*c = next
	}
	if c.copy == nil {
		return []*partReader{c.original}
	}
	return []*partReader{c.original, c.copy}
}

// pieceAt returns some bytes from an offset on.
func (s *stream) pieceAt(off int64) (piece []byte, err error) {
	if c := s.cache; c.owner == s && off >= c.pieceAt && off-c.pieceAt < int64(len(c.piece)) {
		return c.piece[off-c.pieceAt:], nil
	}
	number, start := off/s.repo.partSize, off-off%s.repo.partSize
	if number >= int64(len(s.parts)) {
		return nil, io.EOF
	}
	if s.parts[number].sum == "" {
		return nil, &archive.Damage{End: start + s.repo.partSize, Err: errs.E(errs.Corrupt, "", "", "part %d of %s is missing", number, s.dir)}
	}
	var damage *archive.Damage
	for _, p := range s.open(int(number)) {
		from := (off - start) - (off-start)%int64(p.framing.frameSize) // the whole frame, because the next read may be just before off
		if p.part.kind == kindRaw {
			from = off - start
		}
		if piece, err = p.piece(from); errors.As(err, &damage) {
			continue
		} else if damage != nil && err == nil {
			s.repo.noteDamage(damage.Err, "its copy is used")
		}
		if err == nil && off-start-from >= int64(len(piece)) {
			err = io.EOF
		}
		if err == io.EOF && int(number) < len(s.parts)-1 {
			return nil, &archive.Damage{End: start + s.repo.partSize, Err: errDamaged(p.name, "it is too short")}
		} else if err != nil {
			return nil, err
		}
		s.cache.piece, s.cache.pieceAt = piece, start+from
		return piece[off-start-from:], nil
	}
	return nil, &archive.Damage{End: start + damage.End, Err: damage.Err}
}

func (s *stream) ReadAt(b []byte, off int64) (n int, _ error) {
	for n < len(b) {
		piece, err := s.pieceAt(off + int64(n))
		if err != nil {
			return n, err
		}
		n += copy(b[n:], piece)
	}
	return n, nil
}

// Size returns the length of a file index.
func (s *stream) Size() (size int64, err error) {
	last := len(s.parts) - 1
	for _, p := range s.open(last) {
		if size, err = p.size(); !isDamage(err) {
			break
		}
	}
	return int64(last)*s.repo.partSize + size, err
}
