package recordfile

import (
	"bytes"
	"os"
	"testing"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
)

const format Format = "unumtst1"

func TestGolden(t *testing.T) {
	const path = "testdata/record.golden"
	golden, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if got := format.Encode([]byte("a body")); !bytes.Equal(got, golden) {
		t.Errorf("encoded %q, want %q", got, golden)
	}
	if body, err := format.Load(disk.Real, path); err != nil || string(body) != "a body" {
		t.Errorf("loaded %q: %v", body, err)
	}
}

func TestSavedRecordSurvivesACrash(t *testing.T) {
	d := disk.NewMem()
	if err := format.Save(d, "/record", []byte("a body")); err != nil {
		t.Fatal(err)
	}
	if body, err := format.Load(d.Crash(0), "/record"); err != nil || string(body) != "a body" {
		t.Errorf("loaded %q: %v", body, err)
	}
}

func TestLoadTellsFailuresApart(t *testing.T) {
	d := disk.NewMem()
	if _, err := format.Load(d, "/record"); !errs.Has(err, errs.NotFound) {
		t.Errorf("missing: %v", err)
	}
	for name, c := range map[string]struct {
		content []byte
		want    errs.Class
	}{
		"empty":     {nil, errs.Corrupt},
		"truncated": {format.Encode([]byte("a body"))[:12], errs.Corrupt},
		"too long":  {format.Encode(bytes.Repeat([]byte{1}, maxFile)), errs.Corrupt},
		"newer":     {Format("unumtst2").Encode(nil), errs.NotSupported},
	} {
		if err := disk.Replace(d, "/record", c.content); err != nil {
			t.Fatal(err)
		}
		if _, err := format.Load(d, "/record"); !errs.Has(err, c.want) {
			t.Errorf("%s: %v, want class %v", name, err, c.want)
		}
	}
}

func FuzzDecode(f *testing.F) {
	f.Add([]byte{}, uint(0))
	f.Add(format.Encode([]byte("a body")), uint(9))
	f.Fuzz(func(t *testing.T, b []byte, damaged uint) {
		if body, err := format.Decode(b); err == nil && !bytes.Equal(format.Encode(body), b) {
			t.Errorf("%x is accepted, but its body is encoded differently", b)
		}
		record := format.Encode(b)
		if body, err := format.Decode(record); err != nil || !bytes.Equal(body, b) {
			t.Errorf("the body %x is decoded as %x: %v", b, body, err)
		}
		record[damaged%uint(len(record))]++
		if _, err := format.Decode(record); !errs.Has(err, errs.Corrupt) {
			t.Errorf("damaged record %x: %v", record, err)
		}
	})
}
