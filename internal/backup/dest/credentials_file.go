package dest

import (
	"fmt"
)

// File returns the text that ParseCredentials reads.
func (c Credentials) File() (text []byte) {
	for name, value := range c.variables() {
		text = fmt.Appendf(text, "%s='%s'\n", name, *value)
	}
	return text
}
