package console

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"path"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/gateway/httpfs"
	"github.com/unum-os/unum/internal/gateway/sharefs"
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

// edits reads the editor's texts, and ensures that their directory exists.
func (r *fileRequest) edits(source appSource, files [2]appFile) (edited [2]appFile, err error) {
	if err := r.decode(&edited); err != nil {
		return edited, err
	}
	for i, e := range edited {
		if len(e.Text) > compose.MaxFile {
			return edited, errLargeFile
		}
		if e.Path != files[i].Path || e.Revision != files[i].Revision && e.Text != files[i].Text {
			return edited, errs.E(errs.Exists, "", "", "%q has changed since you opened it, so nothing was saved", files[i].Path).
				WithRemedy("copy your text, and reload the page")
		}
	}
	if p := source.files[0]; source.fresh {
		err = errs.Wrap(r.makeDirs(p[:len(p)-1]), "create the folder of", strconv.Quote(files[0].Path))
	}
	return edited, err
}

// stackEnv is the name under which Portainer gives a Compose file the variables of its form.
const stackEnv = "stack.env"

// missingStackEnv returns the path of stackEnv if the Compose file mentions it and it does not exist, and otherwise nil.
func (r *fileRequest) missingStackEnv(source appSource, edited [2]appFile) filePath {
	dir, variables := path.Split(edited[1].Path)
	if !strings.Contains(edited[0].Text, stackEnv) || variables == stackEnv || dir+path.Base(edited[0].Path) != edited[0].Path {
		return nil
	}
	p := slices.Clone(source.files[0])
	p[len(p)-1] = stackEnv
	if _, err := r.lstat(p); !errs.Has(err, errs.NotFound) {
		return nil
	}
	return p
}

// checkAppFiles makes a dry run with the editor's texts in place of the files.
func checkAppFiles(r *fileRequest, source appSource, files [2]appFile) (any, error) {
	edited, err := r.edits(source, files)
	if err != nil {
		return nil, err
	}
	drafts := map[string]string{}
	for i, f := range files {
		if edited[i].Text != f.Text {
			drafts[f.Path] = edited[i].Text
		}
	}
	if p := r.missingStackEnv(source, edited); p != nil {
		drafts[r.server.cfg.Mount+p.String()] = edited[1].Text
	}
	input, err := json.Marshal(drafts)
	if err == nil {
		r.relayCommand(string(input), append(r.applyArgs(source), "--check-drafts")...)
	}
	return nil, err
}

func saveAppFiles(r *fileRequest, source appSource, files [2]appFile) (any, error) {
	edited, err := r.edits(source, files)
	if err != nil {
		return nil, err
	}
	link := r.missingStackEnv(source, edited)
	for i, p := range source.files {
		needsTarget := link != nil && files[i].Text == ""
		if edited[i].Text == files[i].Text && !needsTarget {
			continue
		}
		if err := r.saveText(p, edited[i].Text); err != nil {
			return nil, errs.Wrap(err, "save", strconv.Quote(files[i].Path))
		}
		files[i] = r.appFile(p, edited[i].Text)
	}
	if link == nil {
		return files, nil
	}
	dir, name, err := r.parent(link)
	if err == nil { // a copy would miss later edits
		_, err = r.view.Symlink(r.ctx, dir.ID, name, path.Base(files[1].Path))
	}
	return files, errs.Wrap(err, "create", strconv.Quote(r.server.cfg.Mount+link.String()))
}

func (r *fileRequest) saveText(p filePath, text string) error {
	d, err := r.destination(p[:len(p)-1], p[len(p)-1])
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
		_, err = r.view.Mkdir(r.ctx, parent.ID, name, sharefs.DirMode)
	}
	return err
}
