package published

import (
	"cmp"
	"context"
	"crypto/sha256"
	"io"
	"os"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
)

// digest has the hash of each chunk of a copy that was verified as a whole, so that any range of it can be verified again.
type digest struct {
	of   os.FileInfo
	sums [][sha256.Size]byte
}

// maxDigests bounds Finder.verified. It keeps only those of files with several chunks.
const maxDigests = 4096

// Content returns only bytes that match its name, even if its file changes.
type Content struct {
	*io.SectionReader
	io.Closer
}

// Open finds and verifies a file, or the manifest of a directory.
func (f *Finder) Open(ctx context.Context, name Name) (*Content, error) {
	f.mu.Lock()
	d := f.verified[name]
	f.mu.Unlock()
	file, err := f.find(ctx, name, func(file *os.File, info os.FileInfo) error {
		if d != nil && os.SameFile(d.of, info) && sys(d.of).Ctim == sys(info).Ctim {
			return nil
		}
		fresh := &digest{of: info}
		got, err := copyHashed(ctx, io.Discard, io.LimitReader(file, info.Size()), func(chunk []byte) { fresh.sums = append(fresh.sums, sha256.Sum256(chunk)) })
		if err != nil || got.Sum != name.Sum || int64(len(fresh.sums)) != info.Size()/chunkSize+1 {
			return cmp.Or(err, error(errWrongContent))
		}
		d = fresh
		return nil
	})
	if err != nil {
		return nil, err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.verified == nil || len(f.verified) > maxDigests {
		f.verified = map[Name]*digest{}
	}
	if len(d.sums) > 1 {
		f.verified[name] = d
	}
	return &Content{io.NewSectionReader(&verifier{digest: d, file: file, index: -1}, 0, d.of.Size()), file}, nil
}

// verifier is an io.ReaderAt for one goroutine.
type verifier struct {
	*digest
	file  *os.File
	chunk []byte
	index int64 // of chunk, or -1
}

func (v *verifier) ReadAt(p []byte, off int64) (n int, _ error) {
	for n < len(p) {
		at := off + int64(n)
		if index := at / chunkSize; index != v.index {
			size := int(min(chunkSize, v.of.Size()-index*chunkSize))
			v.index, v.chunk = -1, slices.Grow(v.chunk[:0], size)[:size]
			if _, err := v.file.ReadAt(v.chunk, index*chunkSize); err != nil && err != io.EOF {
				return n, err
			}
			if sha256.Sum256(v.chunk) != v.sums[index] {
				return n, errs.Wrap(errWrongContent, "read", v.file.Name())
			}
			v.index = index
		}
		n += copy(p[n:], v.chunk[at%chunkSize:])
	}
	return n, nil
}
