package ids

import "testing"

func TestShownNumbersAreShortAndDiffer(t *testing.T) {
	for _, v := range []Volume{1, 2, 127} {
		for _, i := range []Inode{v.Root(), v.Root() + 1, v.Root() + 1<<24 - 2} {
			if i.Shown() >= 1<<32 {
				t.Errorf("%#x is shown as %#x", i, i.Shown())
			}
		}
	}
	seen := map[Inode]Inode{}
	for _, v := range []Volume{0, 1, 2, 126, 127, 128, 129, MaxVolume} {
		for _, at := range []Inode{2, 1 << 24, 1 << 31, 1<<31 + 1<<24, 1<<31 + 2<<24, 1<<31 + 127<<24, 1 << 32, 1 << 39} {
			for n := at - 2; n <= at+2; n++ {
				i := Inode(v)<<volumeShift | n
				if other, twice := seen[i.Shown()]; twice && other != i {
					t.Errorf("%#x and %#x are both shown as %#x", i, other, i.Shown())
				}
				seen[i.Shown()] = i
				if i.Shown().Shown() != i {
					t.Errorf("%#x is shown as %#x, and that as %#x", i, i.Shown(), i.Shown().Shown())
				}
			}
		}
	}
}
