package main

import (
	"bytes"
	"crypto/md5"
	"embed"
	"fmt"
	"path"
	"strings"
)

// scripts are what dpkg runs as the package is installed and removed.
//
//go:embed debian
var scripts embed.FS

// copyright is in Debian's machine-readable format.
const copyright = `Format: https://www.debian.org/doc/packaging-manuals/copyright-format/1.0/
Upstream-Name: onced
Source: https://github.com/onced/onced

Files: *
Copyright: The onced project
License: Apache-2.0
 The full text is in /usr/share/common-licenses/Apache-2.0.
Comment: /usr/bin/onced also contains Go modules under other licenses.
 They are in /usr/share/doc/onced/` + licensesName + `.
`

// debian returns a Debian package: an ar archive that contains two tarballs, control files and the
// files to install. shared are the files that every kind of package has. Among them are the systemd
// units and settings.
func (r *release) debian(arch string, program []byte, shared []file) ([]byte, error) {
	files := append([]file{{path: "usr/bin/onced", mode: 0o755, data: program}}, under("usr/share/doc/onced", shared)...)
	files = append(files, file{path: "usr/share/doc/onced/copyright", mode: 0o644, data: []byte(copyright)})
	var settings strings.Builder // their paths, one a line: dpkg keeps what an operator has changed
	for _, f := range shared {
		if path.Dir(f.path) != "deploy/systemd" {
			continue
		}
		name := path.Base(f.path)
		if path.Ext(name) == ".service" {
			f.path = "usr/lib/systemd/system/" + name
			f.data = bytes.ReplaceAll(f.data, []byte("/usr/local/bin"), []byte("/usr/bin"))
		} else {
			f.path = "etc/" + name
			fmt.Fprintln(&settings, "/"+f.path)
		}
		files = append(files, f)
	}
	size := 0
	var sums strings.Builder // for dpkg --verify. dpkg keeps those of the settings itself
	for _, f := range files {
		size += len(f.data)
		if !strings.HasPrefix(f.path, "etc/") {
			fmt.Fprintf(&sums, "%x  %s\n", md5.Sum(f.data), f.path)
		}
	}
	control := []file{
		{path: "control", mode: 0o644, data: []byte(r.control(arch, size))},
		{path: "conffiles", mode: 0o644, data: []byte(settings.String())},
		{path: "md5sums", mode: 0o644, data: []byte(sums.String())},
	}
	for _, name := range []string{"postinst", "prerm"} {
		script, err := scripts.ReadFile("debian/" + name)
		if err != nil {
			return nil, err
		}
		control = append(control, file{path: name, mode: 0o755, data: script})
	}
	out := bytes.NewBufferString("!<arch>\n")
	for _, part := range []struct {
		name string
		data []byte
	}{{"debian-binary", []byte("2.0\n")}, {"control.tar.gz", archive(r.time(), control)}, {"data.tar.gz", archive(r.time(), files)}} {
		// The header of a file in the ar archive: name, time, user, group, mode and size.
		fmt.Fprintf(out, "%-16s%-12d%-6d%-6d%-8s%-10d`\n", part.name, r.Time, 0, 0, "100644", len(part.data))
		out.Write(part.data)
		if len(part.data)%2 == 1 {
			out.WriteByte('\n')
		}
	}
	return out.Bytes(), nil
}

func (r *release) control(arch string, size int) string {
	return fmt.Sprintf(`Package: onced
Version: %s
Architecture: %s
Maintainer: The onced project <https://github.com/onced/onced>
Installed-Size: %d
Depends: passwd
Recommends: ca-certificates
Section: net
Priority: optional
Homepage: https://github.com/onced/onced
Description: replicated idempotency service
 onced makes POST requests safe to retry: a request with a key runs once, and
 every retry gets the same response, from any node, even after a crash.
`, r.Version, arch, size/1024)
}
