// The successful responses of a node. An address may lead to another program, whose 200 has stored nothing.

type Shape = (body: any) => boolean;

const isResource: Shape = (body) => typeof body?.id === "string" && body.id !== "" && body.data !== undefined;
const isPage: Shape = (body) => Array.isArray(body?.resources) && body.resources.every(isResource);
const isRecord: Shape = (body) => typeof body?.state === "string" && typeof body.fence === "number" && typeof body.attempt === "number";

const shapes: Record<string, Shape | undefined> = {
  "POST /create 201": isResource,
  "GET /resources 200": isPage,
  "GET /resources?unique 200": (body) => isPage(body) && body.resources.length <= 1 && body.next === undefined,
  "GET /resources/* 200": isResource,
  "DELETE /resources/* 204": () => true,
  "GET /v1/keys/* 200": isRecord,
  "POST /v1/keys/*/claim 201": (body) => isRecord(body) && typeof body.repeated === "boolean",
  "POST /v1/keys/*/claim 200": (body) => isRecord(body) && typeof body.response?.status === "number",
  "POST /v1/keys/*/renew 200": (body) => typeof body?.lease_expires_at === "string",
  "POST /v1/keys/*/complete 200": isRecord,
  "POST /v1/keys/*/fail 200": isRecord,
  "POST /v1/keys/*/cancel 200": isRecord,
  "POST /v1/keys/*/release 204": () => true,
};

/** Returns whether a node responds to this request with this status, and a body of this shape. */
export function isSuccess(method: string, target: string, status: number, body: unknown): boolean {
  const [path, query = ""] = target.split("?");
  const route = path.replace(/^(\/resources|\/v1\/keys)\/[^/]+/, "$1/*") + (query.startsWith("unique=") ? "?unique" : "");
  return shapes[`${method} ${route} ${status}`]?.(body) ?? false;
}
