package kernel

import (
	"strings"
	"testing"
)

func TestCheckRelease(t *testing.T) {
	for release, supported := range map[string]bool{
		"5.15.0-91-generic": true, "6.1.0-37-amd64": true, "6.12.48+deb13": true, "7.0-rc1": true, "10.0": true,
		"5.10.0-32-amd64": false, "5.9.16": false, "5.4.0-200-generic": false, "4.18.0-553.el8_10.x86_64": false, "6": false, "": false,
	} {
		err := CheckRelease(release)
		if (err == nil) != supported || err != nil && !strings.Contains(err.Error(), "Linux 5.15 or later\ntry: ") {
			t.Errorf("%q: %v", release, err)
		}
	}
}
