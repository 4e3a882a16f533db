// npm runs this when a project installs this folder instead of an archive. Without dist, that
// installation would succeed, and the project's first import would fail.
import { execSync } from "node:child_process";
import { existsSync, realpathSync } from "node:fs";

const fromAnotherProject = realpathSync(process.env.npm_config_local_prefix ?? ".") !== realpathSync(".");
if (fromAnotherProject && !existsSync("dist/index.js")) {
  try {
    execSync("tsc --version && npm run prepack", { stdio: "inherit" });
  } catch {
    console.error(`onced is not built: run "npm ci && npm pack" in ${process.cwd()}, and install the archive`);
    process.exitCode = 1;
  }
}
