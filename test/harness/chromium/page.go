package chromium

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"time"
)

// pollEvery is the pause between two tests of a condition.
const pollEvery = 20 * time.Millisecond

// Open navigates to a URL.
func (b *Browser) Open(url string) error { return b.call("Page.navigate", object{"url": url}, nil) }

// AcceptAnyCertificate lets the browser open a test's own HTTPS servers.
func (b *Browser) AcceptAnyCertificate() error {
	return b.call("Security.setIgnoreCertificateErrors", object{"ignore": true}, nil)
}

// Eval evaluates an expression, awaits it, and decodes its value into result unless that is nil.
func (b *Browser) Eval(expression string, result any) error {
	var r struct {
		Result           struct{ Value json.RawMessage }
		ExceptionDetails json.RawMessage
	}
	err := b.call("Runtime.evaluate", object{"expression": expression, "awaitPromise": true, "returnByValue": true}, &r)
	switch {
	case err != nil:
		return err
	case r.ExceptionDetails != nil:
		return fmt.Errorf("%s: %s", expression, r.ExceptionDetails)
	case result != nil && r.Result.Value != nil:
		return json.Unmarshal(r.Result.Value, result)
	}
	return nil
}

// Await waits until an expression is true. It gives up early if the page has caused an error.
func (b *Browser) Await(condition string) error {
	for end := time.Now().Add(hangLimit); ; time.Sleep(pollEvery) {
		var holds bool
		err := b.Eval("Boolean("+condition+")", &holds) // it may fail during a navigation
		if holds {
			return nil
		}
		if time.Now().After(end) || len(b.Errors()) > 0 {
			var text string
			b.Eval("location.hash + '\\n' + document.body.innerText", &text)
			return errors.Join(fmt.Errorf("never true: %s\nerrors: %s\nthe page shows: %s", condition, b.Errors(), text), err)
		}
	}
}

// Quote returns a string as a literal of JavaScript.
func Quote(s string) string {
	b, _ := json.Marshal(s)
	return string(b)
}

// topmost is an expression for the dialog in front, or else the document.
const topmost = `([...document.querySelectorAll("dialog[open]")].at(-1) ?? document)`

// Click waits for a visible link or button with that text or label, and clicks it with the mouse.
func (b *Browser) Click(label string) error {
	find := fmt.Sprintf(`[...%s.querySelectorAll("a, button:enabled, summary")].find(e => e.checkVisibility() && (e.ariaLabel ?? e.textContent) === %s)`, topmost, Quote(label))
	mouse := func(kind string, x, y float64) error {
		return b.call("Input.dispatchMouseEvent", object{"type": kind, "x": x, "y": y, "button": "left", "clickCount": 1}, nil)
	}
	for range clickAttempts {
		var at struct{ X, Y float64 }
		var hit bool
		if err := b.Await(find + ` && !document.querySelector("[aria-busy]")?.checkVisibility()`); err != nil {
			return err
		}
		err := errors.Join(b.Eval(aim+"("+find+")", &at), mouse("mousePressed", at.X, at.Y), mouse("mouseReleased", at.X, at.Y), b.Eval("aimed.abort(), hit", &hit))
		if err != nil || hit {
			return err
		}
	}
	return fmt.Errorf("%q cannot be clicked: something covers it", label)
}

// clickAttempts bounds the clicks that miss because a refresh has moved the element.
const clickAttempts = 5

// aim is a function that returns the middle of an element, and discards a click that misses it.
const aim = `(element => {
	window.hit = false;
	window.aimed = new AbortController();
	addEventListener("click", event => {
		hit ||= Boolean(element?.contains(event.target));
		if (!hit) { event.preventDefault(); event.stopPropagation(); }
	}, {capture: true, signal: aimed.signal});
	element?.scrollIntoView({block: "center"});
	const box = element?.getBoundingClientRect() ?? new DOMRect();
	return {x: box.x + box.width / 2, y: box.y + box.height / 2};
})`

// Type enters text into the element that has the focus.
func (b *Browser) Type(text string) error {
	return b.call("Input.insertText", object{"text": text}, nil)
}

// Press presses "Tab", "Enter", "Escape" or "/".
func (b *Browser) Press(key string) error {
	code := map[string]int{"Tab": 9, "Enter": 13, "Escape": 27, "/": 191}[key]
	text := map[string]string{"Enter": "\r", "/": "/"}[key]
	event := func(kind string) error {
		return b.call("Input.dispatchKeyEvent", object{"type": kind, "key": key, "windowsVirtualKeyCode": code, "text": text}, nil)
	}
	return errors.Join(event("keyDown"), event("keyUp"))
}

// ChooseFiles selects files in the page's file input.
func (b *Browser) ChooseFiles(paths ...string) error {
	var r struct{ Result struct{ ObjectID string } }
	if err := b.call("Runtime.evaluate", object{"expression": `document.querySelector("input[type=file]")`}, &r); err != nil {
		return err
	}
	return b.call("DOM.setFileInputFiles", object{"objectId": r.Result.ObjectID, "files": paths}, nil)
}

// Resize sets the size of the viewport in CSS pixels.
func (b *Browser) Resize(width, height int) error {
	return b.call("Emulation.setDeviceMetricsOverride", object{"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false}, nil)
}

// Prefer sets the system's color scheme to "light" or "dark".
func (b *Browser) Prefer(scheme string) error {
	return b.call("Emulation.setEmulatedMedia", object{"features": []object{{"name": "prefers-color-scheme", "value": scheme}}}, nil)
}

// Screenshot writes the viewport to a PNG file.
func (b *Browser) Screenshot(path string) error {
	var r struct{ Data []byte }
	if err := b.call("Page.captureScreenshot", nil, &r); err != nil {
		return err
	}
	return os.WriteFile(path, r.Data, 0o644)
}
