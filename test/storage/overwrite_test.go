package storage

import (
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// overwriter replaces random pieces of /unum/image, as many as the image has, and then checks all of them.
const overwriter = `python3 - <<'END'
import os, random, zlib
random.seed(1)
piece, pieces = 64 << 10, 6144
fd, sums = os.open("/unum/image", os.O_RDWR), {}
for n in range(pieces):
    i, data = random.randrange(pieces), os.urandom(piece)
    assert os.pwrite(fd, data, i * piece) == piece
    sums[i] = zlib.crc32(data)
    if n % 16 == 15: os.fsync(fd)
os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
assert all(zlib.crc32(os.pread(fd, piece, i * piece)) == sum for i, sum in sums.items())
END`

// An image that takes half of the space is overwritten faster than compaction frees the dead bytes. The writer waits,
// and gets no ENOSPC.
func TestOverwritesWaitForCompaction(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	t.Parallel()
	c := harness.Up(t, 3, "--disk-size", "1G")
	c.Must("n2", "head -c 384M /dev/urandom > /unum/image && sync /unum/image")
	for range 2 {
		c.Must("n2", overwriter)
	}
}
