// A proxy that compresses, made of the packages of webpack's development server.
// Usage: node compressing_proxy.js PORT TARGET_URL
const http = require("node:http");
const compress = require("compression")({ threshold: 0 });
const httpProxy = require("http-proxy");

const [port, target] = process.argv.slice(2);
const proxy = httpProxy.createProxyServer({ target, agent: new http.Agent({ keepAlive: true }) });

// As in HAProxy, 503 means that the request was not sent, and 502 that its response was lost.
proxy.on("error", (error, _request, response) => {
  if (!response.headersSent) response.writeHead(error.code === "ECONNREFUSED" ? 503 : 502);
  response.end();
});

http
  .createServer((request, response) => compress(request, response, () => proxy.web(request, response)))
  .listen(port, "127.0.0.1");
