// Returns the visible texts that have a contrast below 4.5, stick out of their card, or overlap another text.
() => {
  const luminance = color => {
    const linear = value => value <= 0.04045 ? value / 12.92 : ((value + 0.055) / 1.055) ** 2.4;
    const [r, g, b] = color.match(/[\d.]+/g).map(value => linear(value / 255));
    return 0.2126 * r + 0.7152 * g + 0.0722 * b + 0.05;
  };
  const background = element => {
    const color = getComputedStyle(element).backgroundColor;
    return color === "rgba(0, 0, 0, 0)" ? background(element.parentElement) : color;
  };
  const overlap = (a, b) => a.left < b.right - 1 && b.left < a.right - 1 && a.top < b.bottom - 2 && b.top < a.bottom - 2;
  scrollTo(0, 0);
  const flaws = [], boxes = [], texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
  for (let text; (text = texts.nextNode());) {
    const range = new Range(), parent = text.parentElement;
    range.selectNode(text);
    for (const box of text.data.trim() ? range.getClientRects() : []) {
      const ratio = luminance(getComputedStyle(parent).color) / luminance(background(parent));
      if (Math.max(ratio, 1 / ratio) < 4.5) flaws.push(`faint: ${text.data}`);
      if (box.right > parent.closest("section, .card, body").getBoundingClientRect().right) flaws.push(`wide: ${text.data}`);
      if (boxes.some(other => overlap(box, other))) flaws.push(`overlaps: ${text.data}`);
      boxes.push(box);
    }
  }
  if (document.documentElement.scrollWidth > innerWidth) flaws.push("the page scrolls sideways");
  return boxes.length > 100 ? flaws : ["the page is nearly empty"];
}
