package config

import (
	"cmp"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/cluster/queuestate"
)

func TestResourcesInTheFile(t *testing.T) {
	l, err := Load(write(t, `resources = ["matlab=3", " mem = 1.5g", "cpus=8", "gpu=0"]`), &Flags{})
	if err != nil {
		t.Fatal(err)
	}
	want := queuestate.Amount{CPUs: 8 * queuestate.CPU, Memory: 1536 << 20, Resources: []queuestate.Resource{{Name: "gpu"}, {Name: "matlab", Count: 3}}}
	if !reflect.DeepEqual(l.Resources, want) {
		t.Errorf("%+v", l.Resources)
	}
}

func TestBadResources(t *testing.T) {
	many := ""
	for i := range maxResources + 1 {
		many += fmt.Sprintf("r%d=1,", i)
	}
	for text, want := range map[string]string{
		"gpu": "not name=amount", "=2": "not name=amount", "GPU=1": "lower-case", "a b=1": "lower-case", "cpu=4": "did you mean cpus",
		"gpu=1,gpu=2": "twice", "cpus=0": "from 1 to", "cpus=1.5": "whole number", "x=-1": "whole number", "gpu=5000": "to 1024",
		"mem=32": "such as 32GiB", "mem=lots": "such as 32GiB", many: "at most 32",
	} {
		if _, err := ParseResources(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q", text, err, want)
		}
	}
}

func TestGPUTypes(t *testing.T) {
	var s Settings
	for range 2 { // what unum config prints is accepted again
		if err := setResources(&s, cmp.Or(formatResources(s.Resources), "gpu:a100=2")); err != nil || formatResources(s.Resources) != "gpu=2,gpu:a100=2" {
			t.Errorf("%+v, %v", s.Resources, err)
		}
	}
	for _, text := range []string{"gpu:a100=1,gpu:t4=1", "gpu=3,gpu:a100=2", "gpu:=1", "gpu:a:b=1", "fpga:x=1"} {
		if setResources(&s, text) == nil {
			t.Errorf("%q is accepted", text)
		}
	}
}

func TestMailCommandHasNoShell(t *testing.T) {
	var s Settings
	for text, ok := range map[string]bool{"": true, " /usr/sbin/sendmail  -t -i": true, "sendmail": false, "/bin/cat >> /tmp/mail": false, "/bin/x 'a b'": false} {
		if err := setMailCommand(&s, text); (err == nil) != ok {
			t.Errorf("%q: %v", text, err)
		}
	}
	if _, err := Load(write(t, `mail-command = "/unum/bin/sendmail"`), &Flags{}); err == nil {
		t.Error("the daemon would execute a file that it serves")
	}
}

func FuzzResources(f *testing.F) {
	f.Add("cpus=8,mem=32GiB,gpu=2,mat-lab_2=3")
	f.Fuzz(func(t *testing.T, text string) {
		a, err := ParseResources(text)
		if err != nil {
			return
		}
		if again, err := ParseResources(formatResources(a)); err != nil || !reflect.DeepEqual(a, again) {
			t.Errorf("%+v is read back as %+v, %v", a, again, err)
		}
	})
}

func TestKeyIsOutsideTheNode(t *testing.T) {
	for command, ok := range map[string]bool{"cat /unum/key": false, "cat '/var/lib/unum/key'": false, "/unum/bin/key": false, "cat /media/unum/key": true} {
		if _, err := Load(write(t, `key-command = "`+command+`"`), &Flags{}); (err == nil) != ok {
			t.Errorf("%s: %v", command, err)
		}
	}
}
