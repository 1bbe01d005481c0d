package serviceapi

import (
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/auth/passwd/passwdtest"
)

func TestDirectoryUser(t *testing.T) {
	passwdtest.Directory(t, "ldap-lea:*:50123:50100::/home/lea:/bin/sh\n", "lab:*:50200:ldap-lea\n")
	for _, name := range []string{"ldap-lea", "50123"} {
		if ids, err := lookupUser(name); err != nil || ids.UID != 50123 || !slices.Contains(ids.Groups, 50200) {
			t.Errorf("--user %s: %+v, %v", name, ids, err)
		}
	}
	if env := StandardEnv(50123); env["HOME"] != "/home/lea" || env["USER"] != "ldap-lea" || env["LOGNAME"] != "ldap-lea" {
		t.Error(env)
	}
}
