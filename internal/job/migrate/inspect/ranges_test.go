package inspect

import (
	"os"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

const (
	someSmaps = `1000-2000 r--p 00000000 fe:00 7 /bin/a-b
ProtectionKey:         0
VmFlags: rd mr 
2000-4000 rwxp 00000000 00:00 0 
Size:                  8 kB
ProtectionKey:         3
VmFlags: rd wr ex 
4000-5000 --xp 00000000 00:00 0 
ProtectionKey:         1
VmFlags: ex 
5000-6000 r--p 00000000 00:00 0 
VmFlags: rd sl 
6000-7000 rw-p 00000000 00:00 0 
VmFlags: rd wr 
7000-8000 r-xp 00000000 00:00 0                          [vdso]
VmFlags: rd ex sl 
`
	someNumaMaps = "1000 local file=/bin/a-b\n2000 local anon=2\n6000 prefer (many)=static:0-1 anon=1\n"
)

func TestParseRanges(t *testing.T) {
	const r, w, x = unix.PROT_READ, unix.PROT_WRITE, unix.PROT_EXEC
	want := []Range{{Start: 0x2000, Size: 0x2000, Prot: r | w | x, Key: 3}, {Start: 0x5000, Size: 0x1000, Prot: r, Sealed: true},
		{Start: 0x6000, Size: 0x1000, Prot: r | w, Policy: "prefer (many)=static:0-1"}}
	if got := parseRanges(someSmaps, someNumaMaps); !slices.Equal(got, want) {
		t.Errorf("%+v", got)
	}
	if mode, nodes, err := parsePolicy(want[2].Policy); mode != 5|1<<15 || nodes[0] != 3 || err != nil {
		t.Errorf("mode %#x, nodes %#x, %v", mode, nodes[0], err)
	}
	for _, bad := range []string{"", "near", "bind=odd:0", "bind:1-0", "bind:1024", "bind:,"} {
		if _, _, err := parsePolicy(bad); err == nil {
			t.Errorf("%q is accepted", bad)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add(someSmaps, someNumaMaps)
	f.Add("inotify wd:1 ino:7 sdev:fe00000 mask:2 fhandle-bytes:8 fhandle-type:1 f_handle:0700000001000000", "")
	f.Fuzz(func(t *testing.T, smaps, numaMaps string) {
		for _, r := range parseRanges(smaps, numaMaps) {
			parsePolicy(r.Policy)
		}
		parsePolicy(numaMaps)
		parseWatches(smaps)
	})
}

func TestFits(t *testing.T) {
	here := processOf(os.Getpid()).line("Cpus_allowed_list")
	must(t, (&Survey{Settings: []Settings{{CPUs: here}, {MemoryPolicy: "local"}}}).Fits(false))
	must(t, (&Survey{Settings: []Settings{{CPUs: "1023"}}}).Fits(true))
	for set, want := range map[Settings]string{
		{TID: 7, CPUs: "1023"}:              "pid 7 is bound to the processors 1023, and this node has only " + here,
		{TID: 7, MemoryPolicy: "bind:1023"}: "pid 7 is bound to the memory nodes 1023",
	} {
		if err := (&Survey{Settings: []Settings{set}}).Fits(false); !errs.Has(err, errs.NotSupported) || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%+v: %v", set, err)
		}
	}
}

func TestRepin(t *testing.T) {
	for allowed, want := range map[string]string{"0-15": "4||6-7|4", "0-1,9": "0||1,9|0", "6-8": "6||7,8|6", "2-3": "2||3,2|2"} {
		s := &Survey{Settings: []Settings{{CPUs: "4"}, {}, {CPUs: "6-7"}, {CPUs: "4"}}}
		must(t, s.repin(allowed))
		var got []string
		for _, set := range s.Settings {
			got = append(got, set.CPUs)
		}
		if strings.Join(got, "|") != want {
			t.Errorf("on %s: %q, want %s", allowed, got, want)
		}
	}
}

func TestNamesOfMappings(t *testing.T) {
	const smaps = "1000-2000 ---p 00000000 00:00 0    [anon: Go: heap]\nVmFlags: mr \n2000-3000 ---p 00000000 08:01 7    /x [anon:y]\nVmFlags: mr \n"
	if got := parseRanges(smaps, ""); len(got) != 1 || got[0] != (Range{Start: 0x1000, Size: 0x1000, Name: " Go: heap"}) {
		t.Errorf("%+v", got)
	}
}

func TestNamesDoNotCountTowardsTheLimit(t *testing.T) {
	named, sealed := Range{Name: "heap"}, Range{Name: "heap", Sealed: true}
	s := Survey{Ranges: slices.Repeat([]Range{named}, maxRanges)}
	if err := s.limitRanges(); err != nil || len(s.Ranges) != maxRanges {
		t.Errorf("at the limit: %d ranges, %v", len(s.Ranges), err)
	}
	s.Ranges = append(s.Ranges, sealed)
	if err := s.limitRanges(); err != nil || !slices.Equal(s.Ranges, []Range{sealed}) {
		t.Errorf("over the limit: %d ranges, %v", len(s.Ranges), err)
	}
	s.Ranges = slices.Repeat([]Range{sealed}, maxRanges+1)
	if err := s.limitRanges(); !errs.Has(err, errs.NotSupported) {
		t.Errorf("too many seals: %v", err)
	}
}
