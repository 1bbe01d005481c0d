package files

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
)

// An image is a file that is overwritten at random, like a guest's disk. Each generation writes one range of pages, and
// each page names the generation that wrote it.
const (
	imagePage  = 4096
	imagePages = 1024
	// imageRun is the most pages of one write. The first generations fill the image with such runs.
	imageRun = 128
)

func seededBy(values ...any) *rand.ChaCha8 {
	return rand.NewChaCha8(sha256.Sum256(fmt.Appendln(nil, values...)))
}

// imageRange returns the pages that generation n writes.
func imageRange(file string, n uint64) (first, count int) {
	if n <= imagePages/imageRun {
		return int(n-1) * imageRun, imageRun
	}
	rng := rand.New(seededBy(file, n))
	if count = 1; rng.IntN(8) == 0 {
		count = 10 + rng.IntN(imageRun-9)
	}
	return rng.IntN(imagePages - count + 1), count
}

// imageContent returns what generation n writes to a page. Generation 0 stands for a page that was never written.
func imageContent(file string, n uint64, page int) []byte {
	b := make([]byte, imagePage)
	if n > 0 {
		binary.LittleEndian.PutUint64(b, n)
		seededBy(file, n, page).Read(b[8:])
	}
	return b
}

// overwriteImage writes generation n.
func overwriteImage(f *os.File, file string, n uint64) error {
	first, count := imageRange(file, n)
	var b []byte
	for i := range count {
		b = append(b, imageContent(file, n, first+i)...)
	}
	_, err := f.WriteAt(b, int64(first)*imagePage)
	return err
}

// auditImage reads an image's pages in random order. Together they must be the state after some generation.
func auditImage(file string) found {
	f, err := os.Open(file)
	if errors.Is(err, fs.ErrNotExist) {
		return found{File: file}
	} else if err != nil {
		return found{File: file, Bad: err.Error()}
	}
	defer f.Close()
	var have, want [imagePages]uint64
	var last uint64
	for _, page := range rand.New(seededBy(file)).Perm(imagePages) {
		b := make([]byte, imagePage)
		if _, err := f.ReadAt(b, int64(page)*imagePage); err != nil && err != io.EOF {
			return found{File: file, Bad: err.Error()}
		}
		if have[page] = binary.LittleEndian.Uint64(b); !bytes.Equal(b, imageContent(file, have[page], page)) {
			return found{File: file, Bad: fmt.Sprintf("page %d is not what generation %d wrote", page, have[page])}
		}
		last = max(last, have[page])
	}
	complete := last
	for n := uint64(1); n <= last; n++ {
		first, count := imageRange(file, n)
		for page := first; page < first+count; page++ {
			if n == last && have[page] != n { // its write was not acknowledged
				complete = last - 1
			} else {
				want[page] = n
			}
		}
	}
	for page := range have {
		if have[page] != want[page] {
			return found{File: file, Bad: fmt.Sprintf("after generation %d, page %d is of generation %d instead of %d", last, page, have[page], want[page])}
		}
	}
	return found{File: file, Last: complete}
}
