package migration

import (
	"fmt"
	"strings"

	"github.com/unum-os/unum/test/harness"
)

// peopleMove has a user with one number on n1 and another on n2 and n3. Her processes keep theirs; but her group lab
// has on n3 the number that ops has elsewhere.
func peopleMove(m harness.MigrationLab) {
	c := harness.UserLab(m)
	c.AddAccount("n1", "ana", 41001)
	c.AddAccount("n1", "bob", 41002)
	c.MustAs("bob@n1", "ls") // so the table has them
	for _, n := range []string{"n2", "n3"} {
		c.AddAccount(n, "ana", 41002)
		c.AddAccount(n, "bob", 41001)
	}
	for n, numbers := range map[string][]any{"n1": {42001, 42002}, "n2": {42001, 42002}, "n3": {42002, 42001}} {
		c.Must(n, fmt.Sprintf("echo lab:x:%d:ana >> /run/own-group; echo ops:x:%d: >> /run/own-group", numbers...))
		c.AwaitAs(n, "UNUM user map --all", fmt.Sprint(n, "=", numbers[1]))
	}
	// The program may lie where only root can look.
	for _, n := range harness.ThreeNodes {
		c.Must(n, "cp UNUM /run/for-all && chmod 755 /run/for-all")
	}
	c.MustAs("n1", "mkdir -m 700 people; chown ana people")
	job := c.MustAs("ana@n1", `cd people; /run/for-all run --detach --on n2 sh -c 'echo mine > /tmp/hers; chgrp lab /tmp/hers; exec < /tmp/hers; echo > ready
		until [ -e stop ]; do echo $(id -Gn; stat -c %G /tmp/hers) on $(cat /proc/sys/kernel/hostname) > groups; sleep 0.1; done; cat > last; id -un'`)
	m.AwaitFile("people/ready")
	c.FailsAs("ana@n1", "/run/for-all migrate "+job+" n1", "the ID 41002 for user ana, which has the ID 41001 on the destination")
	c.MustAs("ana@n1", "/run/for-all migrate "+job+" n3")
	c.AwaitAs("n3", "cat people/groups", "ana lab lab on n3")
	c.MustAs("ana@n2", "/run/for-all checkpoint "+job)
	kill(m, job)
	c.PrintsAs("n2", "stat -c %U:%G .checkpoints/41001/"+job, "ana:ana")
	c.FailsAs("bob@n2", "/run/for-all restore /unum/.checkpoints/41001/"+job, harness.Denied)
	c.FailsAs("ana@n1", "/run/for-all restore --on n1 "+job, "which has the ID 41001 on the destination")
	job = c.MustAs("ana@n1", "/run/for-all restore --on n2 "+job)
	c.AwaitAs("n2", "cat people/groups", "ana lab lab on n2")
	if got := end(m, "people", job); !strings.HasSuffix(got, "ana\ncode 0\n") {
		c.T.Errorf("it ends with %q", got)
	}
	c.PrintsAs("n1", "stat -c %U people/last; cat people/last", "ana mine")
}
