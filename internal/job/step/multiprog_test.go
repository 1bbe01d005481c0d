package step

import (
	"fmt"
	"strings"
	"testing"
)

func TestProgramsWithAByteOrderMark(t *testing.T) {
	const text = "0 echo a\r\n"
	for _, p := range []string{"\ufeff" + text, "\xff\xfe" + strings.Join(strings.Split(text, ""), "\x00") + "\x00"} {
		if got, err := Programs(p).commands(1, []string{"file"}); err != nil || fmt.Sprint(got) != "[[echo a]]" {
			t.Errorf("%q: %q, %v", p, got, err)
		}
	}
}

// FuzzPrograms checks that a file which is accepted gives each task a program, followed by srun's own arguments.
func FuzzPrograms(f *testing.F) {
	for _, text := range []string{"0,2-3 a %t '%o b'\n1 c\\\n d", "* a\\", "# x\n*\t''", "0-3 %", "3-0 a"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		commands, _ := Programs(text).commands(4, []string{"file", "last"})
		for task, command := range commands {
			if len(command) < 2 || command[len(command)-1] != "last" {
				t.Errorf("task %d has %q", task, command)
			}
		}
	})
}
