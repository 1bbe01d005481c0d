package daemon

import "testing"

func TestUnitProgram(t *testing.T) {
	for execStart, want := range map[string]string{
		"{ path=/usr/bin/unum ; argv[]=/usr/bin/unum up --config  ; ignore_errors=no ; start_time=[n/a] ; pid=0 }\n": "/usr/bin/unum",
		"{ path=/opt/a b/unum ; argv[]=/opt/a b/unum up ; ignore_errors=no }\n":                                      "/opt/a b/unum",
		"{ path=/bin/sh ; argv[]=/bin/sh -c exec /usr/bin/unum ; ignore_errors=no }\n":                               "/started/from",
		"": "/started/from",
	} {
		if got := unitProgram(execStart, "/started/from"); got != want {
			t.Errorf("%q: %s, want %s", execStart, got, want)
		}
	}
}
