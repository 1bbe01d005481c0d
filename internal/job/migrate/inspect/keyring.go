package inspect

import (
	"os"
	"strconv"
	"strings"
)

// keyring refuses a job with keys in its session keyring, which CRIU drops. The shim has set that keyring's group
// to the inode number of the job's PID namespace.
func (s *surveyor) keyring(shim *process) error {
	st, err := look(shim.path("ns/pid"))
	if err != nil {
		return nil // the job has ended
	}
	tag := strconv.Itoa(int(int32(st.Ino)))
	keys, _ := os.ReadFile("/proc/keys")
	for line := range strings.Lines(string(keys)) {
		// The columns are ID, flags, users, expiry, permissions, owner, group, type, name, and the count of keys.
		if f := strings.Fields(line); len(f) == 10 && f[2] != "0" && f[5] == "0" && f[6] == tag && f[8] == "_ses:" && f[9] != "empty" {
			return cannot("it has keys in its session keyring")
		}
	}
	return nil
}
