package dest

import (
	"net/url"
	"strings"

	"golang.org/x/net/http/httpproxy"

	"github.com/unum-os/unum/internal/base/errs"
)

// Credentials say where an S3 service is, how it is reached, and who uses it.
type Credentials struct {
	Endpoint, Region, KeyID, Secret, Token string
	// Proxy is the URL of a proxy, which can contain a password. If it is empty, HTTPS_PROXY, HTTP_PROXY and NO_PROXY apply.
	Proxy string
}

// proxyLine begins the line of Proxy.
const proxyLine = "#unum-proxy="

// proxyURL returns the proxy for the endpoint, or nil.
func (c Credentials) proxyURL() (*url.URL, error) {
	endpoint, err := url.Parse(c.Endpoint)
	var proxy *url.URL
	if err == nil && c.Proxy != "" {
		proxy, err = url.Parse(c.Proxy)
	} else if err == nil {
		proxy, err = httpproxy.FromEnvironment().ProxyFunc()(endpoint)
	}
	if err != nil { // it quotes the URL
		return nil, errs.E(errs.Invalid, "", "", "the address of the proxy is invalid")
	}
	return proxy, nil
}

// WithProxy returns credentials that use this process's proxy in any environment.
func (c Credentials) WithProxy() (Credentials, error) {
	proxy, err := c.proxyURL()
	if proxy != nil {
		c.Proxy = proxy.String()
	}
	return c, err
}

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
		line = strings.TrimSpace(line)
		if proxy, ok := strings.CutPrefix(line, proxyLine); ok {
			c.Proxy = proxy
		}
		if line == "" || line[0] == '#' {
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
