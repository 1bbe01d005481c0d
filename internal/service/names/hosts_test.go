package names

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

const tag = " # unum test"

func entries(text string) []string {
	return slices.DeleteFunc(strings.Split(text, "\n"), func(l string) bool { return l == "" || l[0] == '#' })
}

// replay makes the planned edits byte by byte. A reader must never see a line that is neither old nor wanted, nor
// miss one that stays.
func replay(t rapid.TB, text string, want []string) string {
	before, file := entries(text), []byte(text)
	stays := func(l string) bool {
		return len(l) <= len(tag) || !strings.HasSuffix(l, tag) || slices.Contains(want, l)
	}
	look := func(final bool) {
		now := entries(string(file))
		for _, l := range slices.Concat(before, now, want) {
			was, is, wanted := slices.Contains(before, l), slices.Contains(now, l), slices.Contains(want, l)
			if is && !was && !wanted || was && stays(l) && !is || final && is != stays(l) {
				t.Fatalf("line %q is wrong in %q, on the way from %q", l, file, text)
			}
		}
	}
	for _, e := range plan(text, tag, want) {
		if !strings.HasPrefix(string(file[e.at:]), e.old) {
			t.Fatalf("%+v does not fit %q", e, file)
		}
		if e.new == "" {
			file = file[:e.at]
		}
		for i := range len(e.new) {
			file = slices.Replace(file, e.at+i, min(e.at+i+1, len(file)), e.new[i])
			look(false)
		}
	}
	look(true)
	if again := plan(string(file), tag, want); len(again) > 0 {
		t.Fatalf("%q needs more edits: %+v", file, again)
	}
	return string(file)
}

func TestNeverHalfWritten(t *testing.T) {
	line := rapid.StringMatching(`10\.0\.0\.[12] [ab]{1,2}\.unum` + tag)
	rapid.Check(t, func(t *rapid.T) {
		text := "127.0.0.1 localhost"
		for range 5 {
			text = replay(t, text, rapid.SliceOfNDistinct(line, 0, 3, rapid.ID).Draw(t, "want"))
			text += rapid.SampledFrom([]string{"", "", "10.1.1.1 mine\n", "\n# note\n"}).Draw(t, "edit")
		}
	})
}

func FuzzHosts(f *testing.F) {
	f.Add("127.0.0.1 localhost\r\n\n#" + tag + "\n10.0.0.2 a.unum" + tag)
	f.Fuzz(func(t *testing.T, text string) {
		replay(t, replay(t, text[:min(len(text), 300)], []string{"10.0.0.1 a.unum" + tag}), nil)
	})
}

func TestHostsFiles(t *testing.T) {
	dir := t.TempDir()
	h := hostsFiles{tag: tag, node: filepath.Join(dir, "hosts"), source: filepath.Join(dir, "hosts"), image: filepath.Join(dir, "image")}
	expect := func(want string, names ...string) {
		t.Helper()
		if err := h.update(names); err != nil {
			t.Fatal(err)
		}
		node, _ := readHosts(h.node)
		image, _ := readHosts(h.image)
		if sorted := func(s string) []string { return slices.Sorted(slices.Values(entries(s))) }; node != want || !slices.Equal(sorted(image), sorted(want)) {
			t.Fatalf("the node has %q and images %q, want %q", node, image, want)
		}
	}
	const first, second, web = "127.0.0.1 localhost\n\n# a note\n10.1.1.1 old\n", "10.1.1.2 printer\n", "10.0.0.1 web.unum"
	os.WriteFile(h.node, []byte(first), 0o644)
	expect(first)
	mounted := stampOf(h.image).inode
	expect(first+web+tag+"\n", web)

	os.WriteFile(h.node+".new", []byte(second), 0o644)
	os.Rename(h.node+".new", h.node)
	expect(second+web+tag+"\n", web)
	expect(second)
	if stampOf(h.image).inode != mounted {
		t.Error("the file that jobs have mounted was replaced")
	}

	f, _ := os.OpenFile(h.node, os.O_RDWR, 0)
	defer f.Close()
	for _, e := range []edit{{0, "xx", "##"}, {0, "10", ""}, {2, "", "#\n"}} {
		if e.apply(f) == nil {
			t.Errorf("%+v was applied to a file that has changed", e)
		}
	}
}
