// The part of noVNC that the console uses. Its package has no type declarations.

export default class RFB {
  constructor(target: HTMLElement, channel: WebSocket);
  background: string;
  scaleViewport: boolean;
  addEventListener(type: "connect", listener: () => void): void;
  focus(): void;
  sendCtrlAltDel(): void;
}
