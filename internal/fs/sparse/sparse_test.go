package sparse

import (
	"bytes"
	"math/rand/v2"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// seekIn answers from a map of the file, which has 1 for each byte of data.
func seekIn(isData []byte) func(uint64, uint32) (uint64, error) {
	return func(off uint64, whence uint32) (uint64, error) {
		if off >= uint64(len(isData)) {
			return 0, syscall.ENXIO
		}
		if i := bytes.IndexByte(isData[off:], map[uint32]byte{unix.SEEK_DATA: 1}[whence]); i >= 0 {
			return off + uint64(i), nil
		}
		if whence == unix.SEEK_DATA {
			return 0, syscall.ENXIO
		}
		return uint64(len(isData)), nil
	}
}

func TestSeekAnswersInPages(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 0))
	near := func() int { return max(0, r.IntN(9)*Page+[]int{-1, 0, 1, r.IntN(Page)}[r.IntN(4)]) }
	for range 500 {
		size := 1 + near()
		exact, pages := make([]byte, size), make([]byte, size)
		for range r.IntN(4) {
			from := near()
			for i, end := from, min(size, from+1+near()/(1+r.IntN(50))); i < end; i++ {
				exact[i] = 1
			}
		}
		for at := 0; at < size; at += Page {
			if page := exact[at:min(size, at+Page)]; bytes.IndexByte(page, 1) >= 0 {
				copy(pages[at:], bytes.Repeat([]byte{1}, len(page)))
			}
		}
		for range 20 {
			off, whence := uint64(near()), uint32(unix.SEEK_DATA+r.IntN(2))
			want, wantErr := seekIn(pages)(off, whence)
			if got, err := Seek(off, uint64(size), whence, seekIn(exact)); got != want || err != wantErr {
				t.Fatalf("seek %d from %d of %d: %d, %v; want %d, %v", whence, off, size, got, err, want, wantErr)
			}
		}
	}
}
