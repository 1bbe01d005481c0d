package dest

import (
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
)

// Credentials say where an S3 service is and who uses it.
type Credentials struct{ Endpoint, Region, KeyID, Secret, Token string }

// variables maps the names that AWS tools use to the fields.
func (c *Credentials) variables() map[string]*string {
	return map[string]*string{"AWS_ENDPOINT_URL": &c.Endpoint, "AWS_REGION": &c.Region,
		"AWS_ACCESS_KEY_ID": &c.KeyID, "AWS_SECRET_ACCESS_KEY": &c.Secret, "AWS_SESSION_TOKEN": &c.Token}
}

// CredentialsFrom reads credentials from environment variables.
func CredentialsFrom(getenv func(string) string) (c Credentials) {
	for name, field := range c.variables() {
		*field = getenv(name)
	}
	return c
}

// ParseCredentials reads the same variables from lines of the form NAME=VALUE. Errors never quote the text.
func ParseCredentials(text string) (c Credentials, err error) {
	fields := c.variables()
	for i, line := range strings.Split(text, "\n") {
		if line = strings.TrimSpace(line); line == "" || line[0] == '#' {
			continue
		}
		name, value, ok := strings.Cut(strings.TrimPrefix(line, "export "), "=")
		field := fields[strings.TrimSpace(name)]
		if !ok || field == nil {
			return Credentials{}, errs.E(errs.Invalid, "", "", "line %d does not set AWS_ENDPOINT_URL, AWS_REGION, AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY or AWS_SESSION_TOKEN", i+1)
		}
		*field = strings.TrimSpace(value)
		if v := *field; len(v) > 1 && v[0] == v[len(v)-1] && (v[0] == '"' || v[0] == '\'') {
			*field = v[1 : len(v)-1]
		}
	}
	return c, nil
}
