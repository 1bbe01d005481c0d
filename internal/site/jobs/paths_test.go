package jobs

import (
	"testing"

	"github.com/unum-os/unum/internal/job/jobapi"
)

func TestUnseenPaths(t *testing.T) {
	var base jobCopy
	base.Visit.Binds = []jobapi.Bind{{At: "/unum/v"}, {At: "/unum/my data"}}
	for text, leaves := range map[string]bool{
		"/unum/v": true, "cd /unum/v; ls /unum/v/*": true, `cat "/unum/my data/f"`: true, "/run/unum/x src/unum/x ${D}/unum/x": true,
		"${D:-/unum/v}": true, "${D:-/unum/w}": false, "/unum/vv": false, "/unum/v:/unum/w": false, "cc -I/unum/w": false,
		"--in=/unum/w/f": false, "/unum/v/../w": false, "/unum/$V/f": false, "glob('/unum/w/*')": false,
		"cd /unum; ls": false, "/unum2": true, "file:///unum/w": false, "${D-/unum/w}": false, `"/unum/my data2/f"`: false,
	} {
		argument, script, search, variable, harmless := base, base, base, base, base
		argument.Argv = [][]byte{[]byte(text)}
		script.Script = []byte("#!/bin/sh\r\n" + text + "\r\n")
		search.Env = [][]byte{[]byte("PYTHONPATH=" + text)}
		variable.Script, variable.Env = []byte("ls ${DATA}"), [][]byte{[]byte("DATA=" + text)}
		for i, c := range []jobCopy{argument, script, search, variable} {
			if err := c.checkPaths(); (err == nil) != leaves {
				t.Errorf("%q in place %d: %v", text, i, err)
			}
		}
		harmless.Argv, harmless.Script, harmless.Env = argument.Argv, []byte(" # "+text), [][]byte{[]byte("OLDPWD=" + text)}
		if err := harmless.checkPaths(); err != nil {
			t.Errorf("%q: %v", text, err)
		}
		if harmless.dropUnseenHints(); (len(harmless.Env) == 1) != leaves {
			t.Errorf("%q: the environment is %q", text, harmless.Env)
		}
	}
	for text, leaves := range map[string]bool{"cat .snapshot/a/f": false, "/unum/v/.snapshot/a": false, "db.snapshot/f": true} {
		base.Script = []byte(text)
		if err := base.checkPaths(); (err == nil) != leaves {
			t.Errorf("%q: %v", text, err)
		}
	}
}
