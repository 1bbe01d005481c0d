package openid

import (
	"cmp"
	"context"
	"errors"
	"net/url"
	"strings"
	"time"

	"golang.org/x/oauth2"

	"github.com/unum-os/unum/internal/base/errs"
)

const (
	// DefaultInterval is the pause between two polls if the provider names none. ErrSlowDown adds as much.
	DefaultInterval = 5 * time.Second
	// maxInterval bounds the pause that a provider can impose on a waiting user. A longer one is an error.
	maxInterval = time.Minute
)

// These errors of Poll mean that the user has not decided yet.
var (
	ErrPending  = errors.New("the login has not been confirmed yet")
	ErrSlowDown = errors.New("the provider asks for fewer requests")
)

// BeginDevice starts a device flow. The result has its Interval and VerificationURIComplete.
func (c *Client) BeginDevice(ctx context.Context, renewable bool) (d oauth2.DeviceAuthResponse, _ error) {
	endpoint := c.provider.Endpoint().DeviceAuthURL
	if endpoint == "" {
		return d, failure(errs.NotSupported, "it does not offer the device flow")
	}
	if _, err := c.post(ctx, endpoint, url.Values{"scope": {strings.Join(c.scopes(renewable), " ")}}, &d); err != nil {
		return d, err
	}
	d.VerificationURIComplete = cmp.Or(d.VerificationURIComplete, d.VerificationURI)
	if d.DeviceCode == "" || !safeLink(d.VerificationURIComplete+d.UserCode) {
		return d, failure(errs.Unavailable, "its device code or address is invalid")
	}
	if d.Interval <= 0 || d.Interval > int64(maxInterval.Seconds()) {
		d.Interval = int64(DefaultInterval.Seconds())
	}
	return d, nil
}

// Poll asks once whether the user has confirmed a device code.
func (c *Client) Poll(ctx context.Context, deviceCode string) (*Person, error) {
	p, err := c.redeem(ctx, url.Values{"grant_type": {"urn:ietf:params:oauth:grant-type:device_code"}, "device_code": {deviceCode}}, "")
	if pause, ok := errors.AsType[pauseError](err); ok && time.Duration(pause) <= maxInterval {
		return nil, ErrSlowDown
	}
	return p, err
}
