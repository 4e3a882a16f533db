// Command onced-release packs built programs into the files that users install: archives, Debian
// packages and a container image. The same input gives the same bytes. scripts/release runs it.
package main

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/alecthomas/kong"
)

// release says what to pack and where to write it.
type release struct {
	Version  string `required:"" help:"Version of the release."`
	Time     int64  `required:"" help:"Time of its commit, in seconds since 1970: that of all files."`
	Source   string `required:"" type:"existingdir" help:"The sources that it was built from."`
	Programs string `required:"" type:"existingdir" help:"Where the programs are, each as OS/ARCH/onced."`
	Out      string `required:"" type:"existingdir" help:"Where the packages go."`
}

func main() {
	var commands struct {
		Pack       release    `cmd:"" default:"withargs" help:"Write all packages."`
		ImageFiles imageFiles `cmd:"" help:"Write the licenses and CA certificates of an image, for the Dockerfile."`
	}
	run := commands.Pack.pack
	if kong.Parse(&commands, kong.Description("Pack programs of onced for users: see scripts/release.")).Command() == "image-files" {
		run = commands.ImageFiles.write
	}
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "onced-release:", err)
		os.Exit(1)
	}
}

func (r *release) time() time.Time { return time.Unix(r.Time, 0).UTC() }

// pack writes all packages and their checksums.
func (r *release) pack() error {
	programs, err := filepath.Glob(filepath.Join(r.Programs, "*", "*", "onced"))
	if err != nil || len(programs) == 0 {
		return fmt.Errorf("there is no program OS/ARCH/onced in %s", r.Programs)
	}
	packages := map[string][]byte{}
	var images []image
	for _, path := range programs {
		program, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		arch := filepath.Base(filepath.Dir(path))
		system := filepath.Base(filepath.Dir(filepath.Dir(path)))
		shared, err := r.shared(system, arch)
		if err != nil {
			return err
		}
		name := fmt.Sprintf("onced_%s_%s_%s", r.Version, system, arch)
		packages[name+".tar.gz"] = archive(r.time(), append([]file{{path: "onced", mode: 0o755, data: program}}, shared...))
		if system == "linux" {
			if packages[fmt.Sprintf("onced_%s_%s.deb", r.Version, arch)], err = r.debian(arch, program, shared); err != nil {
				return err
			}
			images = append(images, r.image(arch, program, shared))
		}
	}
	if len(images) > 0 {
		packages["onced_"+r.Version+"_image.tar"] = r.ociArchive(images)
	}
	return r.write(packages)
}

// shared returns the files that every package contains: the licenses and the manual.
func (r *release) shared(system, arch string) ([]file, error) {
	notices, err := licenses(r.Source, system, arch)
	if err != nil {
		return nil, err
	}
	files, err := readManual(r.Source, manual...)
	if err != nil {
		return nil, err
	}
	return append(files, notices), nil
}

func (r *release) write(packages map[string][]byte) error {
	var sums bytes.Buffer
	for _, name := range sorted(packages) {
		if err := os.WriteFile(filepath.Join(r.Out, name), packages[name], 0o644); err != nil {
			return err
		}
		fmt.Fprintf(&sums, "%x  %s\n", sha256.Sum256(packages[name]), name)
	}
	return os.WriteFile(filepath.Join(r.Out, "SHA256SUMS"), sums.Bytes(), 0o644)
}

// under returns copies of the files, with dir before their paths.
func under(dir string, files []file) []file {
	moved := make([]file, len(files))
	for i, f := range files {
		f.path = strings.TrimSuffix(dir, "/") + "/" + f.path
		moved[i] = f
	}
	return moved
}
