package logs

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// epoch is where the clock of synctest begins, in Unix seconds.
const epoch = 946684800

// printed writes one text a second, to stderr if it begins with "!", and returns the job's directory.
func printed(t *testing.T, b Bound, texts ...string) string {
	dir, err := os.Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer dir.Close()
	synctest.Test(t, func(*testing.T) {
		stdout, stderr := Open(int(dir.Fd()), "out", b), Open(int(dir.Fd()), "err", b)
		for _, text := range texts {
			if time.Sleep(time.Second); text[0] == '!' {
				fmt.Fprint(stderr, text)
			} else {
				fmt.Fprint(stdout, text)
			}
		}
	})
	return dir.Name()
}

// wantOutput compares output in which each change of time is marked with its second.
func wantOutput(t *testing.T, dir string, from int64, want string) {
	t.Helper()
	o := NewOutput(dir, [2]int64{from}, true)
	defer o.Close()
	var got []byte
	var last int64
	err := o.Copy(func(c Chunk) error {
		if c.Time != last {
			got = fmt.Appendf(got, "<%d>", c.Time/1e9-epoch)
		}
		got, last = append(got, c.Data...), c.Time
		return nil
	})
	if err != nil || string(got) != want {
		t.Errorf("got %.200q, %v; want %.200q", got, err, want)
	}
}

var withTimes = Bound{Most: 1 << 20, Times: true}

func TestStreamsMergeByTime(t *testing.T) {
	long := strings.Repeat("x", 2*maxChunk)
	wantOutput(t, printed(t, withTimes, "a\n", "!b\n", "c\nd\n", "!e"), 0, "<1>a\n<2>!b\n<3>c\nd\n<4>!e")
	wantOutput(t, printed(t, withTimes, "a\nb", "!c\n", "b\nd\n"), 0, "<1>a\nbb\n<2>!c\n<3>d\n")
	wantOutput(t, printed(t, withTimes, "a", "!b\n", long+"\nc\n"), 0, "<1>a"+long+"\n<2>!b\n<3>c\n")
	wantOutput(t, printed(t, Bound{Most: 1 << 20}, "a\n", "!b\n", "c\n"), 0, "a\nc\n!b\n") // as release 0.3 stored it
}

func TestTailOfALongStream(t *testing.T) {
	const count = 20_000
	line := strings.Repeat("x", 99) + "\n"
	dir := printed(t, withTimes, slices.Repeat([]string{line}, count)...)
	if size := Size(dir); size > withTimes.Most+withTimes.Most/timesShare {
		t.Errorf("%d bytes are kept", size)
	}
	for _, lines := range []int{0, 1, count % markBatch, 3000} {
		from, err := Tail(dir, "out", uint32(lines))
		if err != nil {
			t.Fatal(err)
		}
		var want []byte
		for i := count - lines; i < count; i++ {
			want = fmt.Appendf(want, "<%d>%s", i+1, line)
		}
		wantOutput(t, dir, from, string(want))
	}
	for lines, want := range []int64{4, 3, 2, 0, 0} {
		if got, err := Tail(printed(t, withTimes, "a\n\nb"), "out", uint32(lines)); got != want || err != nil {
			t.Errorf("the last %d lines begin at %d, %v; want %d", lines, got, err, want)
		}
	}
	if _, reach := Times(dir, "out", 100*(count-3000), 100*count); reach != 100*(count-3000+markBatch) {
		t.Errorf("one batch of marks reaches %d", reach)
	}
}

func TestStoredAndCopiedTimes(t *testing.T) {
	dir := printed(t, withTimes, "a\n", "b\n")
	golden, err := os.ReadFile("testdata/out-times")
	if stored, _ := os.ReadFile(dir + "/out-times"); err != nil || string(stored) != string(golden) {
		t.Errorf("stored %q, %v", stored, err)
	}
	marks, _ := Times(dir, "out", 2, 4)
	os.WriteFile(dir+"/out-times", make([]byte, 4096), 0o600) // as after a power loss
	wantOutput(t, dir, 0, "a\nb\n")
	if err := ExtendTimes(dir, "out", withTimes, marks); err != nil {
		t.Fatal(err)
	}
	wantOutput(t, dir, 0, "a\n<2>b\n")
}

func FuzzMarks(f *testing.F) {
	f.Add(mark{1, 2}.append(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		for _, m := range parseMarks(b) {
			if again := parseMarks(m.append(nil)); !slices.Equal(again, []mark{m}) {
				t.Fatalf("%v became %v", m, again)
			}
		}
	})
}
