// A sign-up service: PUT, GET and DELETE /EMAIL. Its arguments are its port and the nodes.
import { createServer } from "node:http";
import { DuplicateResource, NotFound, Onced } from "onced";

const onced = new Onced({ nodes: process.argv.slice(3) });

createServer(async ({ method, url }, response) => {
  const email = decodeURIComponent(url.slice(1));
  try {
    const user = await (method === "PUT" ? onced.createResource({ email }) : onced.findResource("lower(trim(email))", email));
    if (method === "DELETE") await onced.deleteResource(user.id);
    response.end(user.id);
  } catch (error) {
    if (error instanceof DuplicateResource) response.writeHead(409).end(error.resourceId);
    else if (error instanceof NotFound) response.writeHead(404).end();
    else response.writeHead(500).end(String(error));
  }
}).listen(Number(process.argv[2]), "127.0.0.1");
