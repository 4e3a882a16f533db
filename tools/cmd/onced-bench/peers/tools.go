package peers

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// Versions of the programs that are built from source.
const (
	etcdVersion = "v3.7.5"
	natsVersion = "v2.15.4"
)

// Tools say how to get the servers that onced is compared with, such as etcd and NATS.
type Tools struct {
	Dir      string            // directory for programs that are built
	Install  bool              // whether to install missing programs
	Programs map[string]string // by name of the peer: a server to use, whatever its version
	Warn     func(text string) // may be nil
}

var errMissing = errors.New("not installed")

// findOrBuild returns the path of a server that is written in Go, in this version: the one in t.Dir, the one in
// PATH, or a new build of the package pkg of module. Versions differ greatly: NATS 2.14 syncs its stream for every
// message. So another version in PATH is the last resort, with a warning.
func (t Tools) findOrBuild(ctx context.Context, name, module, pkg, version string) (string, error) {
	file, err := filepath.Abs(filepath.Join(t.Dir, name+"-"+version))
	if err != nil {
		return "", fmt.Errorf("find %s: %w", t.Dir, err)
	}
	if _, err := os.Stat(file); err == nil {
		return file, nil
	}
	inPath, notInPath := exec.LookPath(name)
	if notInPath == nil {
		// The line is "nats-server: v2.15.4" or "etcd Version: 3.7.5".
		if line, _ := Version(ctx, inPath); strings.HasSuffix(line, " "+version) || strings.HasSuffix(line, " "+version[1:]) {
			return inPath, nil
		}
	}
	err = errMissing
	if t.Install {
		err = build(ctx, file, module+"@"+version, pkg)
	}
	switch {
	case err == nil:
		return file, nil
	case notInPath != nil:
		return "", err
	case t.Warn != nil:
		t.Warn(fmt.Sprintf("%s %s: %v. Using %s, which is another version: the figures may differ from the published ones", name, version, err, inPath))
	}
	return inPath, nil
}

// build builds the package pkg of a module, which is named with its version, into file.
func build(ctx context.Context, file, module, pkg string) error {
	// Build it in a module of its own: "go install" refuses modules with replace
	// directives, and the dependencies must stay out of this module.
	scratch, err := os.MkdirTemp("", "onced-bench-build-")
	if err != nil {
		return fmt.Errorf("make directory: %w", err)
	}
	defer os.RemoveAll(scratch)
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		return fmt.Errorf("make %s: %w", filepath.Dir(file), err)
	}
	partial := filepath.Join(scratch, "server")
	for _, args := range [][]string{
		{"mod", "init", "peer"}, {"get", module}, {"build", "-o", partial, pkg},
	} {
		command := exec.CommandContext(ctx, "go", args...)
		command.Dir = scratch
		command.Env = append(os.Environ(), "GOWORK=off", "GOFLAGS=-mod=mod")
		if output, err := command.CombinedOutput(); err != nil {
			return fmt.Errorf("go %s: %w: %s", args[0], err, lastLine(output))
		}
	}
	return move(partial, file)
}

// move moves a program, even to another file system.
func move(from, to string) error {
	content, err := os.ReadFile(from)
	if err != nil {
		return fmt.Errorf("read program: %w", err)
	}
	if err := os.WriteFile(to+".part", content, 0o755); err != nil {
		return fmt.Errorf("write program: %w", err)
	}
	if err := os.Rename(to+".part", to); err != nil {
		return fmt.Errorf("name program: %w", err)
	}
	return nil
}

// findOrInstall returns the path that find returns. If the program is missing and this process is
// root, it first installs the Debian package name.
func (t Tools) findOrInstall(ctx context.Context, name string, find func() (string, error)) (string, error) {
	found, err := find()
	switch {
	case err == nil:
		return found, nil
	case !t.Install:
		return "", errMissing
	case os.Geteuid() != 0:
		return "", fmt.Errorf("%w, and only root can install Debian's package %s", errMissing, name)
	}
	command := exec.CommandContext(ctx, "apt-get", "install", "--yes", "--no-install-recommends", "-o", "DPkg::Lock::Timeout=60", name)
	// RUNLEVEL=1 keeps the package from starting a service.
	command.Env = append(os.Environ(), "DEBIAN_FRONTEND=noninteractive", "RUNLEVEL=1")
	if output, err := command.CombinedOutput(); err != nil {
		return "", fmt.Errorf("install Debian's package %s: %w: %s", name, err, lastLine(output))
	}
	return find()
}

// Version returns the first line that a server program prints for --version.
func Version(ctx context.Context, program string) (string, error) {
	output, err := exec.CommandContext(ctx, program, "--version").Output()
	if err != nil {
		return "", fmt.Errorf("ask %s for its version: %w", program, err)
	}
	line, _, _ := strings.Cut(strings.TrimSpace(string(output)), "\n")
	return line, nil
}

// lastLine returns the last line of a command's output.
func lastLine(output []byte) string {
	text := strings.TrimRight(string(output), "\n")
	return text[strings.LastIndexByte(text, '\n')+1:]
}
