package servicecmd

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
)

func TestScheduleKeepsTheLinksOfItsFilesDirectory(t *testing.T) {
	app := t.TempDir()
	if err := errors.Join(os.MkdirAll(app+"/releases/1/deploy", 0o755), os.Mkdir(app+"/releases/logs", 0o755), os.Mkdir(app+"/logs", 0o755),
		os.Symlink("releases/1", app+"/current")); err != nil {
		t.Fatal(err)
	}
	t.Chdir(app + "/current")
	for dir, want := range map[string]string{"": "/current/deploy", "..": "/current", "../../logs": "/releases/logs"} {
		file := fmt.Sprintf("[schedule.task]\nwhen = '@daily'\ncommand = ['./task']\ndir = %q", dir)
		items, err := parseItems("app.toml", "deploy", strings.NewReader(file))
		if err != nil {
			t.Fatal(err)
		}
		if got := items[0].(*scheduleItem).spec.Dir; got != app+want {
			t.Errorf("dir = %q: %s, want %s", dir, got, app+want)
		}
	}
}
