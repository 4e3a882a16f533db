// Copies the README and the manual into doc/, for the package. The pages keep their paths in the
// repository, so that their links work. A link to a file that is not packed becomes its path, as text.
import { mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path/posix";

const repository = "../..";
const manual = readdirSync(join(repository, "docs"), { recursive: true }).filter((name) => /\.(md|svg)$/.test(name));
const packed = ["clients/README.md", "clients/node/README.md", "clients/python/README.md", "client/README.md", "client/ledger.sql"]
  .concat(manual.map((name) => join("docs", name)));

rmSync("doc", { recursive: true, force: true });
for (const file of packed) {
  const text = readFileSync(join(repository, file), "utf8").replace(/\[([^\][]*)\]\(([^):#]+)(#[^)]*)?\)/g, (link, label, path) => {
    const target = join(dirname(file), path);
    return packed.includes(target) ? link : `${label} (\`${target}\` in onced's repository)`;
  });
  mkdirSync(join("doc", dirname(file)), { recursive: true });
  writeFileSync(join("doc", file), text);
}
