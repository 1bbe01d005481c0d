package cli

import (
	"testing"

	"github.com/unum-os/unum/internal/auth/passwd/passwdtest"
)

func TestLimitOfDirectoryUser(t *testing.T) {
	passwdtest.Directory(t, "ldap-lea:*:50123:50100::/home/lea:/bin/sh\n", "")
	if uid, err := limitUser("ldap-lea"); err != nil || uid != 50123 {
		t.Errorf("%d, %v", uid, err)
	}
}
