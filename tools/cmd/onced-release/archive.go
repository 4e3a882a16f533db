package main

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"time"
)

// file is a file in an archive.
type file struct {
	path  string // relative, with slashes; a directory ends with one
	mode  int64
	owner int // user and group id; 0 is root
	data  []byte
}

// read returns the file name in dir, or all files below it if it is a directory.
func read(dir, name string) (files []file, err error) {
	err = fs.WalkDir(os.DirFS(dir), name, func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		data, err := os.ReadFile(filepath.Join(dir, name))
		files = append(files, file{path: name, mode: 0o644, data: data})
		return err
	})
	return files, err
}

// tarball returns a tar archive of the files, with all parent directories. They are sorted, and all
// have the time t, so that the same files always give the same archive.
func tarball(t time.Time, files []file) []byte {
	all := map[string]file{}
	for _, f := range files {
		all[f.path] = f
		for dir := path.Dir(path.Clean(f.path)); dir != "."; dir = path.Dir(dir) {
			if _, there := all[dir+"/"]; !there {
				all[dir+"/"] = file{path: dir + "/", mode: 0o755}
			}
		}
	}
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	for _, name := range sorted(all) {
		f := all[name]
		h := &tar.Header{Name: "./" + name, Mode: f.mode, Uid: f.owner, Gid: f.owner, Size: int64(len(f.data)), ModTime: t, Typeflag: tar.TypeReg}
		if name[len(name)-1] == '/' {
			h.Typeflag = tar.TypeDir
		}
		must(w.WriteHeader(h))
		_, err := w.Write(f.data)
		must(err)
	}
	must(w.Close())
	return out.Bytes()
}

// archive returns a gzipped tarball.
func archive(t time.Time, files []file) []byte { return gzipped(tarball(t, files)) }

func gzipped(data []byte) []byte {
	var out bytes.Buffer
	w := gzip.NewWriter(&out)
	_, err := w.Write(data)
	must(err)
	must(w.Close())
	return out.Bytes()
}

// must panics on errors of writes to memory, which only a bug can cause.
func must(err error) {
	if err != nil {
		panic(err)
	}
}

func sorted[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }
