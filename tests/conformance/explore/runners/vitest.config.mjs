export default { test: { include: ["*.vitest.mjs"], retry: 2, watch: true, reporters: ["dot"] } };
