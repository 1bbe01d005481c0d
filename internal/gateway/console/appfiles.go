package console

import (
	"crypto/sha256"
	"fmt"
	"io"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/gateway/httpfs"
	"github.com/unum-os/unum/internal/service/compose"
)

// appFile is a file in the editor of an application.
type appFile struct {
	Path     string `json:"path"`
	Text     string `json:"text"`
	Revision string `json:"revision"` // of the text from which the editor started
}

var errLargeFile = errs.E(errs.TooLarge, "", "", "the file exceeds %d MiB", compose.MaxFile>>20)

func (r *fileRequest) appFile(p filePath, text string) appFile {
	return appFile{r.server.cfg.Mount + p.String(), text, fmt.Sprintf("%x", sha256.Sum256([]byte(text)))}
}

// onApp returns a handler that acts as the session's user on an application's files. A missing file is empty.
func onApp(handle func(*fileRequest, appSource, [2]appFile) (any, error)) handler {
	return func(r *request) (any, error) {
		source, err := r.appSource()
		if err != nil {
			return nil, err
		}
		who, err := r.server.cfg.Users.Who(r.ctx, r.cred)
		if err != nil {
			return nil, err
		}
		fr, files := &fileRequest{request: r, view: r.server.cfg.Files.As(who)}, [2]appFile{}
		for i, p := range source.files {
			text, err := fr.readText(p)
			if files[i] = fr.appFile(p, text); err != nil && !errs.Has(err, errs.NotFound) {
				return nil, errs.Wrap(err, "read", strconv.Quote(files[i].Path))
			}
		}
		return handle(fr, source, files)
	}
}

func (r *fileRequest) readText(p filePath) (string, error) {
	f, err := r.walk(p)
	if err != nil {
		return "", err
	}
	open, size, err := r.openRegular(f)
	if err != nil {
		return "", err
	}
	defer open.Close()
	if size > compose.MaxFile {
		return "", errLargeFile
	}
	text, err := io.ReadAll(httpfs.NewReader(r.ctx, open, size))
	if err == nil && !utf8.Valid(text) {
		err = errs.E(errs.Invalid, "", "", "the console edits only UTF-8")
	}
	return string(text), err
}

func getAppFiles(_ *fileRequest, _ appSource, files [2]appFile) (any, error) { return files, nil }

func saveAppFiles(r *fileRequest, source appSource, files [2]appFile) (any, error) {
	var edited [2]appFile
	if err := r.decode(&edited); err != nil {
		return nil, err
	}
	for i, e := range edited {
		if len(e.Text) > compose.MaxFile {
			return nil, errLargeFile
		}
		if e.Revision != files[i].Revision && e.Text != files[i].Text {
			return nil, errs.E(errs.Exists, "", "", "%q has changed since you opened it, so nothing was saved", files[i].Path).
				WithRemedy("copy your text, and reload the page")
		}
	}
	for i, p := range source.files {
		if edited[i].Text == files[i].Text {
			continue
		}
		if err := r.saveText(p, edited[i].Text, source.fresh); err != nil {
			return nil, errs.Wrap(err, "save", strconv.Quote(files[i].Path))
		}
		files[i] = r.appFile(p, edited[i].Text)
	}
	return files, nil
}

func (r *fileRequest) saveText(p filePath, text string, makeDirs bool) error {
	dir := p[:len(p)-1]
	if makeDirs {
		if err := r.makeDirs(dir); err != nil {
			return err
		}
	}
	d, err := r.destination(dir, p[len(p)-1])
	if err != nil {
		return err
	}
	d.mode = privateMode
	return r.store(d, strings.NewReader(text), d.old)
}

func (r *fileRequest) makeDirs(p filePath) error {
	if _, err := r.walk(p); len(p) == 0 || !errs.Has(err, errs.NotFound) {
		return err
	}
	if err := r.makeDirs(p[:len(p)-1]); err != nil {
		return err
	}
	parent, name, err := r.parent(p)
	if err == nil {
		_, err = r.view.Mkdir(r.ctx, parent.ID, name, dirMode)
	}
	return err
}
