package clock

import (
	"os"
	"strings"
	"sync"
)

// BootID tells this boot of the machine from all others: instants and process numbers mean something within one
// only. It is empty if the kernel does not say.
var BootID = sync.OnceValue(func() string {
	b, _ := os.ReadFile("/proc/sys/kernel/random/boot_id")
	return strings.TrimSpace(string(b))
})
