// Package disk makes disks that fail: they lose power, hang, slow down or fill up, and
// their files get damaged.
//
// A disk is an ext4 file system in a file, mounted through a loop device. This needs
// Linux, root, mkfs.ext4, mount and umount. The name of the directory contains the process id of
// its owner. If a process is killed, the next call of New finds its disk by that name and
// removes it.
package disk

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sys/unix"

	"github.com/onced/onced/tools/internal/wait"
)

// Disk is a mounted file system.
type Disk struct {
	// Dir is the mount point. It is empty at first, except for lost+found.
	Dir   string
	root  string // holds the image and Dir
	image string
	// unsynced is the size that unsyncedFile had before the last power cut.
	unsynced int
}

const (
	minSize = 16 << 20

	// shutdownIoctl with noLogFlush is FS_IOC_SHUTDOWN with FS_SHUTDOWN_FLAGS_NOLOGFLUSH:
	// data that is not on the disk yet is lost (linux/fs.h; ext4 since 4.10).
	shutdownIoctl = 2<<30 | 4<<16 | 'X'<<8 | 125 // _IOR('X', 125, __u32)
	noLogFlush    = 2

	freezeIoctl = 3<<30 | 4<<16 | 'X'<<8 | 119 // FIFREEZE, _IOWR('X', 119, int)
	thawIoctl   = 3<<30 | 4<<16 | 'X'<<8 | 120 // FITHAW

	// unsyncedFile is written just before a power cut. What is missing afterwards shows
	// that the cut had an effect.
	unsyncedFile = "unsynced"
	unsyncedSize = 1 << 20
	fillFile     = "fill"
)

// New makes and mounts an empty disk of size bytes, at least 16 MiB. It first removes the
// disks that killed processes have left.
func New(ctx context.Context, size int64) (*Disk, error) {
	if size < minSize {
		return nil, fmt.Errorf("make disk of %d bytes: use at least %d", size, minSize)
	}
	if os.Geteuid() != 0 {
		return nil, errors.New("make disk: only root may mount one")
	}
	if err := removeLeftovers(ctx); err != nil {
		return nil, err
	}
	owner, err := ownPrefix()
	if err != nil {
		return nil, err
	}
	root, err := os.MkdirTemp("", owner+"-*")
	if err != nil {
		return nil, fmt.Errorf("make disk: %w", err)
	}
	d := &Disk{Dir: filepath.Join(root, "disk"), root: root, image: filepath.Join(root, "image")}
	if err := d.make(ctx, size); err != nil {
		return nil, errors.Join(fmt.Errorf("make disk: %w", err), os.RemoveAll(root))
	}
	return d, nil
}

func (d *Disk) make(ctx context.Context, size int64) error {
	if err := os.Mkdir(d.Dir, 0o700); err != nil {
		return err
	}
	if err := os.WriteFile(d.image, nil, 0o600); err != nil {
		return err
	}
	if err := os.Truncate(d.image, size); err != nil {
		return err
	}
	// -m 0 reserves no space for root, so that a full disk is full for every user.
	if err := run(ctx, "mkfs.ext4", "-q", "-F", "-m", "0", d.image); err != nil {
		return err
	}
	return d.mount(ctx)
}

func (d *Disk) mount(ctx context.Context) error {
	return run(ctx, "mount", "-t", "ext4", "-o", "loop", d.image, d.Dir)
}

func run(ctx context.Context, program string, args ...string) error {
	out, err := exec.CommandContext(ctx, program, args...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s: %w: %s", program, err, bytes.TrimSpace(out))
	}
	return nil
}

// Remove unmounts and deletes the disk. No process may still use it.
func (d *Disk) Remove(ctx context.Context) error {
	if err := remove(ctx, d.root); err != nil {
		return fmt.Errorf("remove disk %s: %w", d.root, err)
	}
	return nil
}

// remove thaws and unmounts the disk under root, and deletes root.
func remove(ctx context.Context, root string) error {
	dir := filepath.Join(root, "disk")
	var errs []error
	if mounted(dir) {
		_ = ioctl(dir, thawIoctl, 0) // fails if the disk is not frozen
		if err := unmount(ctx, dir); err != nil {
			// A lazy unmount hides the disk now and frees it when its last user ends.
			errs = append(errs, err, run(ctx, "umount", "-l", dir))
		}
	}
	return errors.Join(append(errs, os.RemoveAll(root))...)
}

func mounted(dir string) bool {
	var own, parent unix.Stat_t
	return unix.Stat(dir, &own) == nil && unix.Stat(filepath.Dir(dir), &parent) == nil && own.Dev != parent.Dev
}

// unmount retries for 5 s: the kernel closes the files of a killed process shortly after
// its end.
func unmount(ctx context.Context, dir string) (err error) {
	for range 50 {
		if err = unix.Unmount(dir, 0); !errors.Is(err, unix.EBUSY) {
			break
		}
		if wait.For(ctx, 100*time.Millisecond) != nil {
			return fmt.Errorf("unmount %s: %w", dir, ctx.Err())
		}
	}
	if err != nil {
		return fmt.Errorf("unmount %s: %w", dir, err)
	}
	return nil
}

// ioctl sends a request to the disk mounted at dir.
func ioctl(dir string, request uint, value int) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer f.Close()
	return unix.IoctlSetPointerInt(int(f.Fd()), request, value)
}

// CutPower makes every further access to the disk fail, and drops writes that were not
// synced. Then kill the processes that use the disk, and call Restore.
func (d *Disk) CutPower() error {
	canary := filepath.Join(d.Dir, unsyncedFile)
	if err := os.WriteFile(canary, bytes.Repeat([]byte{1}, unsyncedSize), 0o600); err != nil && !errors.Is(err, unix.ENOSPC) {
		return fmt.Errorf("cut power: %w", err)
	}
	d.unsynced = 0
	if info, err := os.Stat(canary); err == nil { // on a full disk it is shorter, or missing
		d.unsynced = int(info.Size())
	}
	if err := ioctl(d.Dir, shutdownIoctl, noLogFlush); err != nil {
		return fmt.Errorf("cut power of %s: %w", d.Dir, err)
	}
	return nil
}

// Restore mounts the disk again after a power cut. It returns how many bytes were lost of
// a file that was written, but not synced, just before the cut.
func (d *Disk) Restore(ctx context.Context) (lost int, err error) {
	if err := unmount(ctx, d.Dir); err != nil {
		return 0, fmt.Errorf("restore disk: %w", err)
	}
	if err := d.mount(ctx); err != nil {
		return 0, fmt.Errorf("restore disk: %w", err)
	}
	canary := filepath.Join(d.Dir, unsyncedFile)
	kept, err := os.ReadFile(canary)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return 0, fmt.Errorf("restore disk: %w", err)
	}
	if err := os.RemoveAll(canary); err != nil {
		return 0, fmt.Errorf("restore disk: %w", err)
	}
	return d.unsynced - bytes.Count(kept, []byte{1}), nil
}

// Fill takes all free space and returns how much that was.
func (d *Disk) Fill() (taken int64, err error) {
	f, err := os.OpenFile(filepath.Join(d.Dir, fillFile), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return 0, fmt.Errorf("fill disk: %w", err)
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	// Preallocate most of it, which takes no time.
	usage, err := vfs.Default.GetDiskUsage(d.Dir)
	if err != nil {
		return 0, fmt.Errorf("fill disk: %w", err)
	}
	if most := int64(usage.AvailBytes) * 9 / 10; allocate(f, most) == nil {
		taken = most
	}
	for piece := make([]byte, 1<<20); len(piece) > 0; {
		n, err := f.Write(piece)
		taken += int64(n)
		switch {
		case errors.Is(err, unix.ENOSPC):
			piece = piece[:len(piece)/2] // until not one byte fits
		case err != nil:
			return taken, fmt.Errorf("fill disk: %w", err)
		}
	}
	// ext4 allocates space when it writes data out, so sync to take it for certain.
	if err := f.Sync(); err != nil && !errors.Is(err, unix.ENOSPC) {
		return taken, fmt.Errorf("fill disk: %w", err)
	}
	return taken, nil
}

// Free removes the file that Fill has written.
func (d *Disk) Free() error {
	if err := os.RemoveAll(filepath.Join(d.Dir, fillFile)); err != nil {
		return fmt.Errorf("free disk: %w", err)
	}
	return nil
}

// ownPrefix returns the prefix of this process's directories. It has the process id, and also the
// start time, since ids are reused.
func ownPrefix() (string, error) {
	started, err := startTimeOf(os.Getpid())
	if err != nil {
		return "", fmt.Errorf("name disk: %w", err)
	}
	return fmt.Sprintf("onced-disk-%d-%s", os.Getpid(), started), nil
}

// startTimeOf returns the start time of a process, in clock ticks since the machine started.
func startTimeOf(pid int) (string, error) {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return "", err
	}
	// The second field is the program's name in parentheses, which may contain anything.
	fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
	const startTime = 19 // field 22 in proc(5)
	if len(fields) <= startTime {
		return "", fmt.Errorf("stat of process %d is %q", pid, stat)
	}
	return fields[startTime], nil
}

// rootName matches the directory of a disk, and captures the id and start time of its process.
var rootName = regexp.MustCompile(`^onced-disk-(\d+)-(\d+)-\d+$`)

// removeLeftovers removes the disks of processes that have ended.
func removeLeftovers(ctx context.Context) error {
	entries, err := os.ReadDir(os.TempDir())
	if err != nil {
		return fmt.Errorf("look for disks left behind: %w", err)
	}
	for _, e := range entries {
		match := rootName.FindStringSubmatch(e.Name())
		if match == nil {
			continue
		}
		pid, err := strconv.Atoi(match[1])
		if err != nil {
			continue
		}
		if started, err := startTimeOf(pid); err == nil && started == match[2] { // the owner still runs
			continue
		}
		if err := remove(ctx, filepath.Join(os.TempDir(), e.Name())); err != nil {
			return fmt.Errorf("remove disk left behind: %w", err)
		}
	}
	return nil
}
