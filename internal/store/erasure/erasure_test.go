package erasure

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"os"
	"testing"

	"github.com/klauspost/reedsolomon"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

var testName = ids.BlockName{1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13}

func text(size int) (b []byte) {
	for i := uint64(0); len(b) < size; i++ {
		b = fmt.Appendf(b, "line %d\n", i*i%10007)
	}
	return b[:size]
}

func TestParseLayout(t *testing.T) {
	for _, good := range []string{"2+1", "4+2", "16+4", "none"} {
		if l, err := ParseLayout(good); err != nil || l.String() != good {
			t.Errorf("%s: %v, %v", good, l, err)
		}
	}
	for _, bad := range []string{"0+1", "300+2", "4", "", "0+0", "1+1", "4+0", "17+1", "4+5", "4++2", "-4+2", "4+2+1"} {
		if _, err := ParseLayout(bad); !errs.Has(err, errs.Invalid) {
			t.Errorf("%q: %v", bad, err)
		}
	}
}

func TestAnyRowsRestoreTheBlock(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for _, size := range []int{0, 1, 15, 17, 4097, ids.MaxBlock - 1} {
		want := text(size)
		for k := 2; k <= MaxK; k++ {
			p := NewPayload(Layout{k, 1}.Form(rng.IntN(2) == 0), want)
			var b []byte
			for _, row := range rng.Perm([]int{k + 2, 256}[rng.IntN(2)])[:k] {
				b = append(b, p.Shard(testName, byte(row))...)
			}
			shards := must(Parse(testName, b))
			if got, _, err := Decode(shards, bytes.Repeat([]byte{7}, 5000)); err != nil || !bytes.Equal(got, want) {
				t.Fatalf("%d bytes, K=%d: %v", size, k, err)
			}
			shards[0] = shards[1]
			if _, _, err := Decode(shards, nil); err == nil {
				t.Fatal("a repeated row is accepted")
			}
		}
	}
}

func TestShardsEqualThoseOfTheLibrary(t *testing.T) {
	enc := must(reedsolomon.New(4, 252))
	want := must(enc.Split(text(1001)))
	if err := enc.Encode(want); err != nil {
		t.Fatal(err)
	}
	for row := range want {
		if !bytes.Equal(NewPayload(4, text(1001)).Shard(testName, byte(row))[headerSize:], want[row]) {
			t.Fatalf("row %d differs", row)
		}
	}
}

func TestGolden(t *testing.T) {
	got := fmt.Sprintf("%x\n%x\n", Kind{4, 5}.Name(testName), NewPayload(4, text(30)).Shard(testName, 5))
	if want, _ := os.ReadFile("testdata/shards.hex"); got != string(want) {
		t.Errorf("the format has changed to\n%s", got)
	}
}

// A change of this sum is no change of the format, but it needs a feature in package clusterversion: holders that
// run two releases would fill one stripe with two payloads.
func TestCompressorIsUnchanged(t *testing.T) {
	sum := sha256.Sum256(NewPayload(4|compressing, text(ids.MaxBlock)).Shard(testName, 5))
	if got := fmt.Sprintf("%x", sum[:8]); got != "d2a7b03311af95c4" {
		t.Errorf("the sum is %s: nodes of the latest release now make other shards of the same block", got)
	}
}

func TestPayloadOfAnEarlierRelease(t *testing.T) {
	frame := must(hex.DecodeString(string(bytes.TrimSpace(must(os.ReadFile("testdata/payload-0.4.hex"))))))
	old := Payload{Source{2 | compressing, true, uint32(len(frame)), crc32.Checksum(frame, castagnoli)}, frame}
	block, again, err := Decode(must(Parse(testName, append(old.Shard(testName, 3), old.Shard(testName, 7)...))), nil)
	if err != nil || !bytes.Equal(block, text(1500)) || !bytes.Equal(again.Shard(testName, 9), old.Shard(testName, 9)) {
		t.Errorf("the block or a rebuilt shard differs: %v", err)
	}
}

func TestEveryFlippedBitIsDetected(t *testing.T) {
	name, b := Kind{2, 9}.Name(testName), NewPayload(2, text(50)).Shard(testName, 9)
	if !Intact(name, b) || Intact(Kind{2, 8}.Name(testName), b) || Intact(Kind{2, 9}.Name(ids.BlockName{}), b) {
		t.Fatal("a shard must match exactly its own name")
	}
	for bit := range 8 * len(b) {
		bad := bytes.Clone(b)
		if bad[bit/8] ^= 1 << (bit % 8); Intact(name, bad) {
			t.Errorf("bit %d", bit)
		}
	}
}

func FuzzParse(f *testing.F) {
	p := NewPayload(2|compressing, text(500))
	f.Add(append(p.Shard(testName, 1), p.Shard(testName, 7)...))
	f.Fuzz(func(t *testing.T, b []byte) {
		shards, _ := Parse(testName, b)
		if block, _, _ := Decode(shards, nil); len(block) > ids.MaxBlock {
			t.Fatal(len(block))
		}
	})
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
