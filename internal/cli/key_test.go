package cli

import (
	"os"
	"strings"
	"testing"
)

func TestWarningAboutAReadableSecret(t *testing.T) {
	f, err := os.CreateTemp(t.TempDir(), "key")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	for mode, want := range map[os.FileMode]bool{0o600: false, 0o640: true, 0o604: true} {
		var warning strings.Builder
		err := f.Chmod(mode)
		if warnIfReadable(&warning, f); err != nil || (warning.Len() > 0) != want {
			t.Errorf("mode %o: %q, %v", mode, warning.String(), err)
		}
	}
}
