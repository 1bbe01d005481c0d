package buffer

import (
	"bytes"
	"testing"
)

func TestMemoryLastsUntilLastRelease(t *testing.T) {
	for n, reused := range map[int]bool{0: false, size / 2: false, size/2 + 1: true, size: true, size + 1: false} {
		want := bytes.Repeat([]byte{7}, n)
		b := New(n)
		if len(b.Data) != n || cap(b.Data) != n {
			t.Fatalf("New(%d) has length %d and capacity %d", n, len(b.Data), cap(b.Data))
		}
		copy(b.Data, want)
		b.Retain()
		b.Release()
		if clear(New(size).Data); !bytes.Equal(b.Data, want) {
			t.Errorf("%d bytes changed while they had a reference", n)
		}
		b.Release()
		if poisoned := bytes.IndexByte(b.Data, 7) < 0 && n > 0; poisoned != reused {
			t.Errorf("%d bytes: poisoned %v, want %v", n, poisoned, reused)
		}
	}
}

func TestUseAfterLastReleasePanics(t *testing.T) {
	for name, use := range map[string]func(*Buffer){"Retain": (*Buffer).Retain, "Release": (*Buffer).Release} {
		t.Run(name, func(t *testing.T) {
			b := New(size)
			b.Release()
			New(size) // may have the same memory
			defer func() {
				if recover() == nil {
					t.Error("no panic")
				}
			}()
			use(b)
		})
	}
}
