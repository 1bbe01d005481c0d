package dest

import (
	"fmt"
)

// File returns the text that ParseCredentials reads.
func (c Credentials) File() (text []byte) {
	for name, value := range c.variables() {
		text = fmt.Appendf(text, "%s='%s'\n", name, *value)
	}
	if c.Proxy != "" {
		text = fmt.Appendln(text, proxyLine+c.Proxy)
	}
	return text
}
