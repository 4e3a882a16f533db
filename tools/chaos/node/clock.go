package node

import (
	"bytes"
	"debug/elf"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"runtime"
	"strings"
	"time"
)

// clock shifts the wall clock of one process, on Linux and amd64.
//
// Programs read the time without a system call: they call clock_gettime in the vDSO, a
// page of code that the kernel maps into every process. openClock overwrites that
// function in one process with a jump to shiftedGettime, which makes the system call and adds an
// offset. The kernel copies the page on this write, so other processes keep the right
// time:
//
//	true time Monday 12:00, offset 25h: the process reads Tuesday 13:00
//
// The offset is stored by one write of eight bytes, so no reader sees half of it. The
// binary may be static and stripped.
type clock struct {
	memFile    string // /proc/PID/mem
	offsetAddr int64  // in the process's memory
}

// shiftedGettime is clock_gettime(2) for amd64. For CLOCK_REALTIME it adds the offset in
// nanoseconds that follows the code. The sum must be positive.
var shiftedGettime = []byte{
	0xb8, 0xe4, 0x00, 0x00, 0x00, // mov    eax, SYS_clock_gettime
	0x0f, 0x05, // syscall
	0x85, 0xc0, // test   eax, eax
	0x75, 0x29, // jnz    end
	0x85, 0xff, // test   edi, edi          CLOCK_REALTIME is 0
	0x75, 0x25, // jnz    end
	0x48, 0x69, 0x06, 0x00, 0xca, 0x9a, 0x3b, // imul   rax, [rsi], 1000000000
	0x48, 0x03, 0x46, 0x08, // add    rax, [rsi+8]
	0x48, 0x03, 0x05, 0x17, 0x00, 0x00, 0x00, // add    rax, [rip+23]     the offset
	0x31, 0xd2, // xor    edx, edx
	0xb9, 0x00, 0xca, 0x9a, 0x3b, // mov    ecx, 1000000000
	0x48, 0xf7, 0xf1, // div    rcx
	0x48, 0x89, 0x06, // mov    [rsi], rax
	0x48, 0x89, 0x56, 0x08, // mov    [rsi+8], rdx
	0x31, 0xc0, // xor    eax, eax
	0xc3,             // end: ret
	0x90, 0x90, 0x90, // padding to a multiple of 8
}

// openClock installs shiftedGettime in the process pid. The clock stays right until set is called.
func openClock(pid int) (*clock, error) {
	if runtime.GOARCH != "amd64" {
		return nil, fmt.Errorf("no clock can be shifted on %s", runtime.GOARCH)
	}
	c := &clock{memFile: fmt.Sprintf("/proc/%d/mem", pid)}
	base, image, err := c.image(pid)
	if err != nil {
		return nil, err
	}
	gettimeAt, err := timeFunction(image)
	if err != nil {
		return nil, err
	}
	// The end of the image must be unused (all zeros). The new code goes there, and the 8 bytes of
	// the offset after it.
	codeAt := len(image) - len(shiftedGettime) - 8
	if codeAt < 0 || bytes.Count(image[codeAt:], []byte{0}) != len(image)-codeAt {
		return nil, errors.New("the vDSO has no room")
	}
	if err := c.write(base+int64(codeAt), shiftedGettime); err != nil {
		return nil, err
	}
	c.offsetAddr = base + int64(len(image)-8)
	// The old function becomes a jump. A thread that is already past its start finishes
	// the old code.
	jump := bytes.Clone(image[gettimeAt : gettimeAt+8])
	jump[0] = 0xe9 // jmp, 5 bytes long. The distance counts from its end
	binary.LittleEndian.PutUint32(jump[1:], uint32(int32(codeAt-(gettimeAt+5))))
	return c, c.write(base+int64(gettimeAt), jump)
}

// image reads the vDSO of a process and returns its address and content.
func (c *clock) image(pid int) (base int64, image []byte, err error) {
	maps, err := os.ReadFile(fmt.Sprintf("/proc/%d/maps", pid))
	if err != nil {
		return 0, nil, fmt.Errorf("find the vDSO: %w", err)
	}
	var end int64
	for line := range strings.Lines(string(maps)) {
		if strings.HasSuffix(strings.TrimSpace(line), "[vdso]") {
			if _, err := fmt.Sscanf(line, "%x-%x", &base, &end); err != nil {
				return 0, nil, fmt.Errorf("find the vDSO in %q: %w", line, err)
			}
		}
	}
	if base == 0 {
		return 0, nil, errors.New("the process has no vDSO")
	}
	f, err := os.Open(c.memFile)
	if err != nil {
		return 0, nil, fmt.Errorf("read the vDSO: %w", err)
	}
	defer f.Close()
	image = make([]byte, end-base)
	if _, err := f.ReadAt(image, base); err != nil {
		return 0, nil, fmt.Errorf("read the vDSO: %w", err)
	}
	return base, image, nil
}

// timeFunction returns the offset of clock_gettime in the image.
func timeFunction(image []byte) (int, error) {
	f, err := elf.NewFile(bytes.NewReader(image))
	if err != nil {
		return 0, fmt.Errorf("read the vDSO: %w", err)
	}
	symbols, err := f.DynamicSymbols()
	if err != nil {
		return 0, fmt.Errorf("read the vDSO: %w", err)
	}
	for _, s := range symbols {
		if s.Name == "__vdso_clock_gettime" && s.Value+8 <= uint64(len(image)) {
			return int(s.Value), nil
		}
	}
	return 0, errors.New("the vDSO tells no time")
}

// set shifts the clock by offset from the true time.
func (c *clock) set(offset time.Duration) error {
	return c.write(c.offsetAddr, binary.LittleEndian.AppendUint64(nil, uint64(offset)))
}

func (c *clock) write(at int64, b []byte) error {
	f, err := os.OpenFile(c.memFile, os.O_RDWR, 0)
	if err != nil {
		return fmt.Errorf("write the vDSO: %w", err)
	}
	_, err = f.WriteAt(b, at)
	if err = errors.Join(err, f.Close()); err != nil {
		return fmt.Errorf("write the vDSO: %w", err)
	}
	return nil
}
